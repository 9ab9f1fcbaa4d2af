//! Checks that `cluster status` names a fault, and stops naming it when it has ended.

use std::time::{Duration, Instant};

use futures::future::join_all;

use super::cluster::Cluster;
use super::node::Node;
use crate::cluster::eventually;

/// Time limit from the recovery until status no longer names it.
const CLEARED_WITHIN: Duration = Duration::from_secs(15);
/// Pause between two requests to a node.
const PAUSE: Duration = Duration::from_millis(100);

/// Waits until each node that the fault spares names it. If it spares none, each node must name it
/// or fail to answer. Returns an event for the log, or a violation.
pub(super) async fn named(
    cluster: &Cluster,
    expected: &[&str],
    victims: &[usize],
    fault: Instant,
    limit: Duration,
) -> Result<String, String> {
    if expected.is_empty() {
        return Ok("status need not name a fault this mild".into());
    }
    let spares_none = victims.len() == cluster.nodes.len();
    let asked = cluster.nodes.iter();
    let asked = asked.filter(|node| spares_none || !victims.contains(&node.index));
    let wait = async |node: &Node| loop {
        let listed = names(node).await;
        let is_named = match &listed {
            Ok(names) => names.iter().any(|name| expected.contains(&&**name)),
            Err(_) => spares_none,
        };
        if fault.elapsed() > limit {
            return Err(format!(
                "status of node {} names none of {expected:?} within {limit:?}: {listed:?}",
                node.index
            ));
        }
        if is_named {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    };
    let results = join_all(asked.map(wait)).await;
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(format!("status names it after {:.2?}", fault.elapsed()))
}

/// Waits until no node lists one of the `expected` conditions.
pub(super) async fn cleared(cluster: &Cluster, expected: &[&str]) -> anyhow::Result<()> {
    eventually("the end of the conditions", CLEARED_WITHIN, || async {
        for node in &cluster.nodes {
            let mut listed = names(node).await?;
            // It stays for a minute.
            listed.retain(|name| name != "peer_name_unresolved");
            let is_named = listed.iter().any(|name| expected.contains(&&**name));
            anyhow::ensure!(!is_named, "node {} lists {listed:?}", node.index);
        }
        Ok(Some(()))
    })
    .await
}

async fn names(node: &Node) -> anyhow::Result<Vec<String>> {
    let conditions = node.status().await?.conditions.into_iter();
    Ok(conditions
        .filter(|condition| !condition.remedy.is_empty())
        .map(|condition| condition.name)
        .collect())
}
