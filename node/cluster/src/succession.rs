//! A leader that is much less useful than another voter hands leadership over.
//!
//! Raft replaces only a leader whose heartbeats stop. They continue if a firewall lets the leader call
//! out but nobody call in, and if its disk is slow. The leader compares itself with a majority, so a
//! fault that all voters have does not move leadership.
//!
//! A leader also hands over while a rotation after a theft withholds the CA keys from it. Only the leader renews the
//! certificate of istiod, and the others create the rotation's keys only after a wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_base::environment::until_next;
use chancery_raft_store::apply::clock::AGREE_WITHIN_MS;
use chancery_telemetry::AUDIT_TARGET;
use futures::future::join_all;

use super::status::Members;

/// A disk with quicker writes is never too slow.
const SLOW_WRITE: Duration = Duration::from_millis(100);
/// A disk is much slower than another if its writes take this many times as long.
const SLOW_FACTOR: u32 = 4;

/// Whether a disk whose writes take `one` is much slower than the `other`.
pub(super) fn is_much_slower(one: Duration, other: Duration) -> bool {
    one >= SLOW_WRITE && one / SLOW_FACTOR >= other
}

impl Members {
    /// Never returns.
    pub(super) async fn yield_to_healthier_voters(self) {
        let consensus = &self.consensus;
        loop {
            consensus.until_leader().await;
            tokio::time::sleep(until_next(&**consensus.clock(), consensus.heartbeat())).await;
            if self.due_hand_over().is_none() {
                continue;
            }
            // The others may have got the same fault since their last status.
            join_all(
                self.latest_answers()
                    .into_keys()
                    .map(|id| self.ask(id, false)),
            )
            .await;
            let Some((reason, heirs)) = self.due_hand_over() else {
                continue;
            };
            tracing::info!(target: AUDIT_TARGET, event = "leader_health_transfer", reason);
            let seen = consensus.leadership();
            consensus.hand_over_to_any(&heirs).await;
            // It sends no more heartbeats. Behind a firewall it does not learn of its successor.
            consensus
                .leadership_changed(seen, Duration::from_secs(10))
                .await;
        }
    }

    fn due_hand_over(&self) -> Option<(&'static str, BTreeSet<u64>)> {
        let consensus = &self.consensus;
        if !consensus.leads_a_quorum() {
            return None;
        }
        let (ids, _) = consensus.voters_and_learners();
        let stall = consensus
            .inner
            .writes
            .current()
            .filter(|_| consensus.disk().is_stalled());
        let own_write = stall.unwrap_or_else(|| consensus.inner.writes.best());
        let is_unconfirmed = self.is_unconfirmed(consensus.me());
        // The usual case, in which `decide` finds no reason.
        if own_write < SLOW_WRITE && !self.is_reported_unreachable() && !is_unconfirmed {
            return None;
        }
        let caught_up = consensus.caught_up();
        let mut voters = BTreeMap::new();
        for (id, seen) in self.latest_answers() {
            // Otherwise it would hand leadership back.
            let keeps_it = seen.status.no_room.is_empty()
                && seen.skew_ms.unsigned_abs() <= AGREE_WITHIN_MS
                && self.stays_voter(id);
            let voter = Voter {
                can_lead: !seen.status.disk_stalled
                    && (stall.is_some() || keeps_it && caught_up.contains(&id)),
                is_unconfirmed: self.is_unconfirmed(id),
                write: Duration::from_millis(seen.status.write_ms),
                unreachable: seen.status.unreachable,
            };
            voters.extend(ids.contains(&id).then_some((id, voter)));
        }
        let own = Voter {
            can_lead: false,
            is_unconfirmed,
            write: own_write,
            unreachable: Vec::new(),
        };
        voters.insert(consensus.me(), own);
        decide(consensus.me(), &voters, ids.len())
    }

    /// Whether a person must confirm this member before it gets the keys of the open rotation.
    pub(super) fn is_unconfirmed(&self, id: u64) -> bool {
        let state = self.consensus.registry().read();
        state.unconfirmed_members().any(|m| m.node_id == id)
    }
}

/// A voter that answers the leader, or the leader itself.
struct Voter {
    can_lead: bool,
    is_unconfirmed: bool,
    write: Duration,
    /// The members that it cannot call.
    unreachable: Vec<u64>,
}

/// Why the `leader` of `count` voters should hand over, and who can take over.
fn decide(
    leader: u64,
    voters: &BTreeMap<u64, Voter>,
    count: usize,
) -> Option<(&'static str, BTreeSet<u64>)> {
    let own = voters.get(&leader)?;
    let has_majority = |id: u64, one: &Voter| {
        let linked = voters.iter().filter(|(other_id, other)| {
            !one.unreachable.contains(other_id) && !other.unreachable.contains(&id)
        });
        2 * linked.count() > count
    };
    let heirs = |reason: &'static str, is_better: &dyn Fn(&Voter) -> bool| {
        let heirs: BTreeSet<u64> = voters
            .iter()
            .filter(|(id, voter)| voter.can_lead && has_majority(**id, voter) && is_better(voter))
            .map(|(id, _)| *id)
            .collect();
        (!heirs.is_empty()).then_some((reason, heirs))
    };
    let is_faster = |voter: &Voter| is_much_slower(own.write, voter.write);
    if !has_majority(leader, own) {
        heirs("unreachable", &|_| true)
    } else if 2 * voters.values().filter(|voter| is_faster(voter)).count() > count {
        heirs("slow_disk", &is_faster)
    } else if own.is_unconfirmed {
        // A voter with a much slower disk could hand leadership back.
        heirs("unconfirmed", &|voter| {
            !voter.is_unconfirmed && !is_much_slower(voter.write, own.write)
        })
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decision of leader 1. Each voter has milliseconds for a write, and members that it cannot call.
    fn decided(count: usize, answering: &[(u64, &[u64])]) -> String {
        decided_with(&[], count, answering)
    }

    fn decided_with(unconfirmed: &[u64], count: usize, answering: &[(u64, &[u64])]) -> String {
        let voters = (1..).zip(answering).map(|(id, (ms, unreachable))| {
            let voter = Voter {
                can_lead: id != 1,
                is_unconfirmed: unconfirmed.contains(&id),
                write: Duration::from_millis(*ms),
                unreachable: unreachable.to_vec(),
            };
            (id, voter)
        });
        decide(1, &voters.collect(), count)
            .map_or_else(String::new, |(why, to)| format!("{why} {to:?}"))
    }

    #[test]
    fn decide_slow_disk_needs_a_much_faster_majority() {
        let with = |ms: [u64; 3]| decided(3, &ms.map(|ms| (ms, &[][..])));
        assert_eq!(with([400, 5, 100]), "slow_disk {2, 3}");
        assert_eq!(with([99, 1, 1]), "");
        assert_eq!(with([400, 5, 101]), "");
        assert_eq!(with([6_000, 2_000, 2_000]), "");
        assert_eq!(
            decided(3, &[(400, &[]), (1, &[3])]),
            "",
            "every quorum has the slow disk"
        );
    }

    #[test]
    fn decide_unconfirmed_leader_needs_a_confirmed_successor_that_stays() {
        let with = |unconfirmed: &[u64], ms: [u64; 3]| {
            decided_with(unconfirmed, 3, &ms.map(|ms| (ms, &[][..])))
        };
        assert_eq!(with(&[1], [1, 1, 1]), "unconfirmed {2, 3}");
        assert_eq!(with(&[1, 2], [1, 1, 1]), "unconfirmed {3}");
        assert_eq!(with(&[1], [1, 1, 400]), "unconfirmed {2}");
        assert_eq!(with(&[1, 2, 3], [1, 1, 1]), "");
        assert_eq!(with(&[2], [1, 1, 1]), "");
    }

    #[test]
    fn decide_unreachable_leader_needs_a_successor_with_a_majority() {
        assert_eq!(
            decided(3, &[(1, &[]), (1, &[1]), (1, &[1])]),
            "unreachable {2, 3}"
        );
        assert_eq!(decided(3, &[(1, &[]), (1, &[1]), (1, &[])]), "");
        assert_eq!(decided(3, &[(1, &[]), (1, &[1, 3])]), "");
        assert_eq!(decided(3, &[(1, &[]), (1, &[1, 3]), (1, &[1])]), "");
    }
}
