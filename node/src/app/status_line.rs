//! The status of a started server, as `systemctl status` shows it.

use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_base::service_manager::ServiceManager;
use chancery_cluster::state_handle::StateHandle;

use super::parts::Parts;
use crate::health::Health;

/// How often the line is updated.
const PAUSE: Duration = Duration::from_secs(1);

/// Reports to the service manager that the server has started, then keeps the status line up to
/// date. Returns at once if there is no service manager.
pub(super) fn keep_status_line(parts: &Parts) -> impl Future<Output = ()> + use<> {
    run(
        parts.host.service_manager.clone(),
        parts.cluster.state.clone(),
        parts.health.clone(),
    )
}

async fn run(manager: ServiceManager, state: StateHandle, health: Health) {
    let consensus = state.consensus();
    let mut shown = String::new();
    while manager.is_there() {
        // At the start, the remembered leader looks like a newly elected one.
        let leader = state.age().and(consensus.confirmed_leader());
        let line = status_line(consensus.me(), leader, &health.obstacles());
        if line != shown && manager.ready(&line) {
            shown = line;
        }
        next_tick(PAUSE).await;
    }
}

fn status_line(me: u64, leader: Option<u64>, obstacles: &[String]) -> String {
    let role = match leader {
        Some(leader) if leader == me => format!("node {me}, the leader"),
        Some(leader) => format!("node {me}, follower of node {leader}"),
        None => format!("node {me}, waiting for a majority of the cluster to elect a leader"),
    };
    if obstacles.is_empty() {
        format!("Issuing SVIDs; {role}")
    } else {
        format!("Not issuing SVIDs: {}; {role}", obstacles.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_line_with_obstacles_names_them_and_the_role() {
        assert_eq!(
            status_line(1, Some(1), &[]),
            "Issuing SVIDs; node 1, the leader"
        );
        assert_eq!(
            status_line(2, Some(1), &[]),
            "Issuing SVIDs; node 2, follower of node 1"
        );
        assert_eq!(
            status_line(2, None, &["the token is away".into(), "no SVID".into()]),
            "Not issuing SVIDs: the token is away; no SVID; node 2, waiting for a majority of the cluster to \
             elect a leader"
        );
    }
}
