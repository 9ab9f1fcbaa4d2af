//! Asks Chancery's nodes for their resources and usage, at the start and the end of a measurement.

use std::collections::BTreeMap;

use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetActivityRequest, Usage};
use chancery_base::environment::Stopwatch;
use futures::future::select_ok;
use serde::{Deserialize, Serialize};

use crate::target::{Target, within};

/// What a node reports about the measured period. It includes the calls of other clients.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// Index of its cluster.
    pub cluster: usize,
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
}

/// The usage from now until `end`. Nodes that stopped or restarted meanwhile are left out.
pub async fn measure(cluster: usize, target: &Target, end: impl Future) -> Vec<Member> {
    let clock = Stopwatch::start();
    let mut first = ask(target).await;
    end.await;
    let seconds = clock.elapsed().as_secs_f64();
    let member = |(id, now): (u64, Usage)| {
        let then = first.remove(&id)?;
        (then.started_at == now.started_at).then(|| Member {
            cluster,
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
        })
    };
    ask(target).await.into_iter().filter_map(member).collect()
}

/// Each node answers for all. Asks them all, because `--exec` may have stopped one.
async fn ask(target: &Target) -> BTreeMap<u64, Usage> {
    let calls = target.admins.iter().map(|admin| {
        let mut client = InspectClient::new(admin.channel.clone());
        Box::pin(async move { within(client.get_activity(GetActivityRequest {})).await })
    });
    let first = select_ok(calls).await.into_iter();
    first
        .flat_map(|(response, _)| response.into_inner().nodes)
        .filter_map(|node| Some((node.node_id, node.usage?)))
        .collect()
}
