//! Moves leadership away from a leader that cannot follow the parent. Only the leader follows it, so the cluster would
//! otherwise miss suspensions, locks and new roots.
//!
//! A leader that the parent refuses hands over. One that cannot reach the parent does not know whether the parent is
//! down, so it stays until a voter that does reach the parent asks to take over.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_api::chancery::cluster::v1::StatusResponse;
use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::{PARENT_LOCKED_OUT, PARENT_UNREACHABLE};
use chancery_conditions::catalogue::departments::ESTATE_OUTDATED;
use chancery_conditions::catalogue::members::{CLOCK_WRONG, DISK_FULL};
use chancery_conditions::catalogue::server::UPSTREAM_FAILING;
use chancery_issuance::upstream::Upstream as _;
use chancery_telemetry::AUDIT_TARGET;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::follow::Follower;

/// Shortest time between two attempts of one node. A successor with a slow disk hands leadership back.
const INTERVAL: Duration = Duration::from_secs(15);
/// How often a voter looks at the leader's conditions.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// Looks in a row at which a voter must have reached the parent. After an outage of the parent, the leader
/// reconnects sooner.
const LOOKS: usize = 3;

/// Checks each new status of the cluster, but not before `not_before`.
pub(crate) async fn yield_to_admitted_voters(
    state: &StateHandle,
    mut status: watch::Receiver<StatusResponse>,
    not_before: &mut Instant,
) {
    while status.changed().await.is_ok() {
        let successors = {
            let status = status.borrow();
            match has(&status, &status.node_id, PARENT_LOCKED_OUT.name) {
                true => successors(&status),
                false => BTreeSet::new(),
            }
        };
        if !successors.is_empty() && Instant::now() >= *not_before {
            *not_before = Instant::now() + INTERVAL;
            tracing::info!(target: AUDIT_TARGET, event = "leader_health_transfer", reason = "parent_locked_out");
            state.consensus().hand_over_to_any(&successors).await;
        }
    }
}

/// Asks for the leadership if this node reaches the parent and the leader does not. Never returns.
pub(crate) async fn relieve_cut_off_leader(follower: &Follower) {
    let consensus = follower.state.consensus();
    let (me, mut reached) = (consensus.me(), 0);
    loop {
        next_tick(LOOK_INTERVAL).await;
        let (voters, _) = consensus.voters_and_learners();
        if !voters.contains(&me) {
            continue;
        }
        let status = follower.members.survey(&*follower.this).await;
        let rank = successors(&status).iter().position(|id| *id == me);
        let Some((leader, rank)) = cut_off_leader(&status).zip(rank) else {
            reached = 0;
            continue;
        };
        if follower.parent.reach().await.is_err() || consensus.leadership().leader != Some(leader) {
            reached = 0;
            continue;
        }
        reached += 1;
        // By their IDs, so that two voters do not ask at once.
        if reached >= LOOKS + rank {
            reached = 0;
            tracing::info!(target: AUDIT_TARGET, event = "leader_health_transfer", reason = "parent_unreachable");
            if let Err(status) = consensus.transfer_leader(Some(me)).await {
                let why = status.message();
                tracing::debug!(why, "the leader has not handed over; this is retried");
            }
        }
    }
}

fn has(status: &StatusResponse, node: &String, condition: &str) -> bool {
    let mut conditions = status.conditions.iter();
    conditions.any(|c| c.name == condition && c.node_ids.contains(node))
}

/// The leader, if it cannot reach the parent and has lost a stream from it.
fn cut_off_leader(status: &StatusResponse) -> Option<u64> {
    let leader = status.members.iter().find(|m| m.role == "leader")?;
    let reports = |condition| has(status, &leader.id, condition);
    let is_cut_off = reports(PARENT_UNREACHABLE.name)
        && (reports(ESTATE_OUTDATED.name) || reports(UPSTREAM_FAILING.name));
    leader.id.parse().ok().filter(|_| is_cut_off)
}

/// The voters that can take over.
fn successors(status: &StatusResponse) -> BTreeSet<u64> {
    let faults = [
        &PARENT_LOCKED_OUT,
        &PARENT_UNREACHABLE,
        &DISK_FULL,
        &CLOCK_WRONG,
    ];
    let voters = status.members.iter().filter(|m| m.role == "voter");
    voters
        .filter(|m| m.reachable && !faults.iter().any(|fault| has(status, &m.id, fault.name)))
        .filter_map(|m| m.id.parse().ok())
        .collect()
}
