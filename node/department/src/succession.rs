//! A leader that the parent refuses hands leadership over. Only the leader follows the parent, so the
//! cluster would otherwise miss suspensions, locks and new roots.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_api::chancery::cluster::v1::StatusResponse;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::{PARENT_LOCKED_OUT, PARENT_UNREACHABLE};
use chancery_conditions::catalogue::members::{CLOCK_WRONG, DISK_FULL};
use chancery_telemetry::AUDIT_TARGET;
use tokio::sync::watch;
use tokio::time::Instant;

/// Shortest time between two attempts of one node. A successor with a slow disk hands leadership back.
const INTERVAL: Duration = Duration::from_secs(15);

/// Checks each new status of the cluster, but not before `not_before`.
pub(crate) async fn yield_to_admitted_voters(
    state: &StateHandle,
    mut status: watch::Receiver<StatusResponse>,
    not_before: &mut Instant,
) {
    while status.changed().await.is_ok() {
        let successors = successors(&status.borrow());
        if !successors.is_empty() && Instant::now() >= *not_before {
            *not_before = Instant::now() + INTERVAL;
            tracing::info!(target: AUDIT_TARGET, event = "leader_health_transfer", reason = "parent_locked_out");
            state.consensus().hand_over_to_any(&successors).await;
        }
    }
}

/// The voters that can take over; none unless the parent refuses this node.
fn successors(status: &StatusResponse) -> BTreeSet<u64> {
    let has = |id: &String, name: &str| {
        let mut conditions = status.conditions.iter();
        conditions.any(|c| c.name == name && c.node_ids.contains(id))
    };
    if !has(&status.node_id, PARENT_LOCKED_OUT.name) {
        return BTreeSet::new();
    }
    let faults = [
        &PARENT_LOCKED_OUT,
        &PARENT_UNREACHABLE,
        &DISK_FULL,
        &CLOCK_WRONG,
    ];
    let voters = status.members.iter().filter(|m| m.role == "voter");
    voters
        .filter(|m| m.reachable && !faults.iter().any(|fault| has(&m.id, fault.name)))
        .filter_map(|m| m.id.parse().ok())
        .collect()
}
