//! The leader removes locks that have ended, takes the steps of rekeys that are due, and forgets former entries.

use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::PRUNING_FAILING;
use chancery_raft_store::command::{ChangeLocks, LockChange, PruneFormerEntries};
use chancery_raft_store::model::{ClusterTime, Lock, LockKind, LockOwner, NodeTime, Revocation};
use chancery_raft_store::{Command, Directory};

use crate::lifetimes::{Lifetimes, is_added, last_expiry};
use crate::{rekey, target};

const INTERVAL: Duration = Duration::from_secs(1);
/// Seconds for the holders to renew when a rekey is repeated.
const REPEAT_WAIT: i64 = 10;
/// Seconds for which an earlier date must have lasted before a cutoff follows it. So clocks that are behind for
/// a moment weaken no rekey.
const STEP_BACK_LASTS: i64 = 120;

/// Runs while this node leads. Never returns.
pub async fn run(state: StateHandle) {
    let mut ticks = environment::ticks(&**state.consensus().clock(), INTERVAL);
    loop {
        ticks.tick().await;
        let mut changes = Vec::new();
        if state.consensus().is_leader() && state.ensure_still_fresh().is_ok() {
            let clock = NodeTime(state.consensus().clock().now_unix_ms());
            let now = state.cluster_time();
            let cutoff = rekey::cutoff(&state);
            let directory = state.local();
            let all = directory.locks().after(&[]);
            let due = all.filter_map(|lock| {
                follow_date(lock, now, cutoff)
                    .or_else(|| due_change(&directory, lock, now.not_after(clock), cutoff))
            });
            changes.extend(due.take(ChangeLocks::CHANGES_MAX));
        }
        let proposed = match changes.is_empty() {
            true => Ok(()),
            false => {
                let command = Command::ChangeLocks(ChangeLocks { changes });
                state.propose(command).await.map(drop)
            }
        };
        let failure = proposed.err().map(|error| {
            tracing::debug!(%error, "cannot end a lock or finish a rekey; retrying");
            format!("the leader cannot end a lock or finish a rekey: {error}")
        });
        PRUNING_FAILING.set("locks", failure);
    }
}

/// Forgets the former entries whose SVIDs have expired, while this node leads. `default_ttl` is the longest lifetime
/// of an SVID whose entry sets none. Never returns.
pub async fn forget_former_entries(state: StateHandle, default_ttl: Duration) {
    const KEYS_AT_ONCE: usize = 2_000;
    /// For a node that was cut off, and for verifiers that tolerate wrong clocks.
    const MARGIN: i64 = 3_600;
    let mut ticks = environment::ticks(&**state.consensus().clock(), Duration::from_secs(60));
    let longest_wait = MARGIN.max(2 * state.stale_limit().as_secs().cast_signed());
    loop {
        ticks.tick().await;
        while state.consensus().is_leader() {
            let before = state.settled_clock() - longest_wait;
            let keys: Vec<_> = state
                .local()
                .former_entries()
                .filter(|(_, entry)| {
                    entry.ended_at + i64::from(entry.ttl).max(default_ttl.as_secs().cast_signed())
                        < before
                })
                .map(|(key, _)| key.clone())
                .take(KEYS_AT_ONCE)
                .collect();
            if keys.is_empty()
                || state
                    .propose(Command::PruneFormerEntries(PruneFormerEntries { keys }))
                    .await
                    .is_err()
            {
                break;
            }
        }
    }
}

/// Nodes do not sign an ID before its cutoff, so a rekey from a date far ahead would stop the ID until then.
/// Its cutoff moves to the present, and applies again when the date reaches it.
fn follow_date(lock: &Lock, time: ClusterTime, cutoff: i64) -> Option<LockChange> {
    let now = time.unix_seconds();
    let is_ahead = lock.renew_before > cutoff.max(now) + REPEAT_WAIT;
    let after = match lock.postponed_cutoff {
        _ if lock.owner() == LockOwner::Parent => return None,
        Some(postponed) if postponed <= now => Lock {
            renew_before: lock.renew_before.max(postponed),
            refuse_before: lock.refuse_before.max(postponed),
            postponed_cutoff: None,
            ..lock.clone()
        },
        postponed if is_ahead && time.is_steady_for(STEP_BACK_LASTS) => Lock {
            renew_before: now,
            refuse_before: now,
            postponed_cutoff: postponed.max(Some(lock.renew_before)),
            ..lock.clone()
        },
        _ => return None,
    };
    Some(LockChange {
        before: Some(lock.clone()),
        after: Some(after),
    })
}

/// The next step of a rekey, or the end of a lock, if it is due.
pub fn due_change(
    directory: &Directory,
    lock: &Lock,
    now: ClusterTime,
    cutoff: i64,
) -> Option<LockChange> {
    let is_enforced = lock.refuse_before >= lock.renew_before;
    let after = match lock {
        _ if lock.owner() == LockOwner::Parent => return None,
        _ if !is_enforced && lock.enforce_at <= now.unix_seconds() => Some(Lock {
            refuse_before: lock.renew_before,
            ..lock.clone()
        }),
        _ if lock.is_repeat_due(now) => {
            let path = target::path(&directory.cluster().trust_domain, &lock.target);
            let lifetimes = Lifetimes::of(directory, path.unwrap_or_default(), cutoff);
            // What the other node has signed is not in the ledger yet. It lasts as long as what the others signed.
            let shifted = lock.until + (cutoff - lock.renew_before).max(0);
            Some(Lock {
                renew_before: cutoff.max(lock.renew_before),
                enforce_at: cutoff + REPEAT_WAIT,
                repeat_at: 0,
                until: lifetimes.forgotten_at().max(shifted),
                ..lock.clone()
            })
        }
        _ if is_enforced && lock.repeat_at == 0 && lock.has_ended(now) => {
            extended(directory, lock, now.unix_seconds())
        }
        _ => return None,
    };
    Some(LockChange {
        before: Some(lock.clone()),
        after,
    })
}

/// An authority that was added after a rekey, or that has no expiry, may have signed credentials from before it.
fn extended(directory: &Directory, lock: &Lock, now: i64) -> Option<Lock> {
    let until = last_expiry(directory, now, |a| is_added(a) || a.expires_at == 0)
        .saturating_add(Revocation::MARGIN);
    (lock.kind() == LockKind::Rekey && until > now).then(|| Lock {
        until,
        ..lock.clone()
    })
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::{Cluster, Timeline};

    use super::*;

    #[test]
    fn follow_date_after_lasting_step_back_postpones_the_cutoff() {
        // The date went back to the second 1,000.
        let timeline = Timeline {
            running_ms: 1,
            jumps: Vec::new(),
            steady_since_ms: 1_000_000,
            latest_ms: None,
        };
        let mut cluster = Cluster {
            timeline: Some(timeline),
            ..Cluster::default()
        };
        let mut rekey = Lock {
            kind: LockKind::Rekey.into(),
            renew_before: 5_000,
            refuse_before: 5_000,
            ..Lock::default()
        };
        let mut steps = Vec::new();
        for now in 1_000..6_000 {
            cluster.clock_ms = now * 1_000;
            if let Some(after) =
                follow_date(&rekey, cluster.time(), now + 2).and_then(|change| change.after)
            {
                rekey = after;
                steps.push((now, rekey.refuse_before));
            }
        }
        assert_eq!(steps, [(1_120, 1_120), (5_000, 5_000)]);
    }

    #[test]
    fn due_change_lost_call_enforces_then_repeats_then_removes() {
        let mut rekey = Some(Lock {
            kind: LockKind::Rekey.into(),
            until: 300,
            renew_before: 100,
            enforce_at: 125,
            repeat_at: 700,
            ..Lock::default()
        });
        let (directory, mut steps) = (Directory::default(), Vec::new());
        for now in 100..2_000 {
            let change = rekey
                .as_ref()
                .and_then(|r| due_change(&directory, r, ClusterTime::steady(now * 1_000), now + 2));
            if let Some(change) = change {
                rekey = change.after;
                steps.push((
                    now,
                    rekey.as_ref().map(|r| (r.renew_before, r.refuse_before)),
                ));
            }
        }
        let (first, repeat) = ((125, Some((100, 100))), (700, Some((702, 100))));
        assert_eq!(steps, [first, repeat, (712, Some((702, 702))), (902, None)]);
    }
}
