//! Asks Chancery's nodes for their resources and usage, at the start and the end of a step.

use std::collections::BTreeMap;

use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetActivityRequest, NodeReport};
use chancery_base::environment::Stopwatch;
use futures::future::select_ok;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::target::{Target, within};

/// What a node reports about the measured period. It includes the calls of other clients.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// Index of its cluster.
    pub cluster: usize,
    /// Servers of that cluster, with those that reported nothing; 0 in old reports.
    #[serde(default)]
    pub cluster_size: usize,
    /// Name in reports.
    pub name: String,
    /// Processors that it may use.
    pub cores: u64,
    /// Processor time in each second.
    pub busy_cores: f64,
    /// Memory that it may use; 0 if unknown.
    pub memory_limit_bytes: u64,
    /// Resident memory at the start or the end, whichever is larger.
    pub memory_bytes: u64,
    /// Calls that a rate limit delayed or refused.
    pub rate_limited_calls: u64,
    /// How often a call waited for a signing key.
    pub signing_waits: u64,
    /// Servers before 0.6.0 do not report them.
    pub connections: Option<Connections>,
}

/// The connections of a node's agent port.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Connections {
    /// Those that were open at the end.
    pub open: u64,
    /// The most that the node admits.
    pub limit: u64,
    /// What determines the limit, such as `memory`.
    pub limited_by: String,
    /// Refused connections, by the configuration key of the limit that they met.
    pub refused: BTreeMap<String, u64>,
}

/// Runs `step`, and also returns the usage during it. Nodes that stopped or restarted meanwhile are
/// left out.
pub async fn measure<T>(
    cluster: usize,
    target: &Target,
    step: impl Future<Output = T>,
) -> (T, Vec<Member>) {
    let clock = Stopwatch::start();
    let first = ask(target).await.unwrap_or_default();
    let result = step.await;
    let seconds = clock.elapsed().as_secs_f64();
    let last = ask(target).await.unwrap_or_default();
    let named = target.nodes.len() + target.absent.len();
    let cluster_size = named.max(first.len()).max(last.len());
    let members = last.into_iter().filter_map(|now| {
        let then = first.iter().find(|then| then.node_id == now.node_id)?;
        Member::between(cluster, cluster_size, then, now, seconds)
    });
    (result, members.collect())
}

/// The reports of the nodes that answer. Each node answers for all; it asks them all, because
/// `--exec` may have stopped one.
pub(crate) async fn ask(target: &Target) -> Result<Vec<NodeReport>, Status> {
    let calls = target.admins.iter().map(|admin| {
        let mut client = InspectClient::new(admin.channel.clone());
        Box::pin(async move { within(client.get_activity(GetActivityRequest {})).await })
    });
    Ok(select_ok(calls).await?.0.into_inner().nodes)
}

/// The number of servers that reported nothing, in the clusters of `members`.
pub fn missing(members: &[Member]) -> usize {
    let sizes = members.iter().map(|node| (node.cluster, node.cluster_size));
    let all: usize = BTreeMap::from_iter(sizes).into_values().sum();
    all.saturating_sub(members.len())
}

impl Member {
    fn between(
        cluster: usize,
        cluster_size: usize,
        first: &NodeReport,
        last: NodeReport,
        seconds: f64,
    ) -> Option<Self> {
        let (then, now) = (first.usage.as_ref()?, last.usage?);
        let id = last.node_id;
        let refused_before = |key: &str| first.connections.as_ref()?.refused.get(key).copied();
        let connections = last.connections.map(|now| {
            let refused = now.refused.into_iter().filter_map(|(key, total)| {
                let count = total.saturating_sub(refused_before(&key).unwrap_or(0));
                (count > 0).then_some((key, count))
            });
            Connections {
                open: now.open,
                limit: now.limit,
                limited_by: now.limited_by,
                refused: refused.collect(),
            }
        });
        (then.started_at == now.started_at).then(|| Self {
            cluster,
            cluster_size,
            name: match cluster {
                0 => format!("node {id}"),
                _ => format!("node {id} of cluster {}", cluster + 1),
            },
            cores: now.cores,
            busy_cores: (now.cpu_seconds - then.cpu_seconds) / seconds,
            memory_limit_bytes: now.memory_limit_bytes,
            memory_bytes: now.memory_bytes.max(then.memory_bytes),
            rate_limited_calls: now
                .rate_limited_calls
                .saturating_sub(then.rate_limited_calls),
            signing_waits: now.signing_waits.saturating_sub(then.signing_waits),
            connections,
        })
    }
}
