//! Checks that the servers and this process have room for the connections of a run.
//!
//! A full server refuses real hosts too, so a run must leave a part of each limit free.

use chancery_api::chancery::inspect::v1::NodeReport;

use crate::members;
use crate::scenario::Scenario;
use crate::target::Target;

/// Percentage of a server's limit that may be in use. The rest is for hosts that reconnect.
const USABLE_PERCENT: u64 = 90;

/// A run would leave too few connections for other hosts.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this run may open {needed} connections to node {node}, which has room for {room}: {open} are \
     open, its limit is {limit} ({limited_by}), and a tenth must stay free for real hosts; use \
     fewer agents, or raise the limit"
)]
pub struct PortFull {
    node: u64,
    needed: u64,
    room: u64,
    open: u64,
    limit: u64,
    limited_by: String,
}

/// The connections that one instance keeps open to one cluster.
pub fn kept_open(scenario: &Scenario) -> u64 {
    let has_one_each = scenario.connections == 0 || scenario.has_hosts() || scenario.has_swarm();
    match has_one_each {
        true => scenario.agents as u64,
        false => scenario.connections as u64,
    }
}

/// Checks all members that report their limit, for so many instances of a scenario. SPIRE's servers
/// report none.
///
/// # Errors
/// A member lacks the room for its share of the connections.
pub async fn check_ports(
    target: &Target,
    scenario: &Scenario,
    instances: usize,
) -> Result<(), PortFull> {
    let nodes = members::ask(target).await.unwrap_or_default();
    let share = kept_open(scenario).div_ceil(target.nodes.len() as u64);
    compare(&nodes, share.saturating_mul(instances as u64))
}

fn compare(nodes: &[NodeReport], needed: u64) -> Result<(), PortFull> {
    for node in nodes {
        let Some(port) = &node.connections else {
            continue;
        };
        let usable = port.limit.saturating_mul(USABLE_PERCENT) / 100;
        let room = usable.saturating_sub(port.open);
        if needed > room {
            return Err(PortFull {
                node: node.node_id,
                needed,
                room,
                open: port.open,
                limit: port.limit,
                limited_by: port.limited_by.clone(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::inspect::v1::Connections;

    use super::*;

    #[test]
    fn compare_counts_open_connections_and_names_the_node_without_room() {
        let node = |node_id, open| NodeReport {
            node_id,
            connections: Some(Connections {
                open,
                limit: 1000,
                ..Connections::default()
            }),
            ..NodeReport::default()
        };
        let nodes = [NodeReport::default(), node(1, 0), node(2, 600)];
        assert_eq!(compare(&nodes, 300), Ok(()));
        let full = compare(&nodes, 301).unwrap_err();
        assert_eq!((full.node, full.room), (2, 300));
        assert_eq!(compare(&[node(1, 950)], 1).unwrap_err().room, 0);
    }

    #[test]
    fn kept_open_counts_shared_connections_once() {
        let kept = |change: &str| {
            let changes = ["agents=50".to_owned(), change.to_owned()];
            kept_open(&Scenario::load("sign", &changes).unwrap())
        };
        assert_eq!((kept("connections=0"), kept("connections=2")), (50, 2));
    }
}
