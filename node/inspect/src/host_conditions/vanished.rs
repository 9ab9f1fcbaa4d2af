//! Notices when most hosts that were online lose contact together.
//!
//! Time is counted in rounds in which all running members reported. So an outage of the cluster or a
//! step of the clock makes no host vanish. Of a large fleet, a random sample is watched.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};

use chancery_raft_store::Directory;
use chancery_raft_store::model::Agent;

use super::{Latest, PRESENT_WITHIN, ROUND, may_be_scaled_in, names};
use crate::hosts::SILENT_AFTER;

/// Most hosts that are watched, and most that are added in one round.
const SAMPLE_MAX: usize = 500;
/// Most records of agents that are read in one round.
const SCANNED_MAX: usize = 5_000;
/// Fewer hosts are no condition.
const VANISHED_MIN: usize = 2;
/// Rounds of absence after which a host has vanished.
const VANISHED_AFTER: u64 = (SILENT_AFTER - PRESENT_WITHIN) / ROUND + 1;
/// Rounds within which hosts vanish together.
const TOGETHER: u64 = 120 / ROUND;
/// Rounds after which the condition ends by itself.
const KEPT: u64 = 24 * 3_600 / ROUND;

/// The hosts that are online, or were until recently.
#[derive(Default)]
pub(super) struct Fleet {
    /// By the [`rank`] of the agent. The sample has those with the lowest.
    hosts: BTreeMap<u64, Watched>,
    /// The sequence after which the search for more hosts continues.
    scanned: u64,
}

struct Watched {
    sequence: u64,
    /// Rounds since it was present.
    missed: u64,
    /// It was evicted, banned or locked, or has shut down in a way that `hosts_silent` judges.
    has_left: bool,
}

impl Fleet {
    /// The sequences of the agents whose contacts [`Self::update`] needs.
    pub(super) fn next_round(&mut self, directory: &Directory) -> Vec<u64> {
        let rank_max = self
            .hosts
            .keys()
            .nth(SAMPLE_MAX - 1)
            .copied()
            .unwrap_or(u64::MAX);
        let mut sequences = Vec::new();
        for (count, agent) in (1..).zip(directory.agents_after(std::mem::take(&mut self.scanned))) {
            let rank = rank(agent.sequence);
            if rank < rank_max && !self.hosts.contains_key(&rank) && is_expected(agent) {
                sequences.push(agent.sequence);
            }
            if count == SCANNED_MAX || sequences.len() == SAMPLE_MAX {
                self.scanned = agent.sequence;
                break;
            }
        }
        sequences.extend(self.hosts.values().map(|host| host.sequence));
        sequences
    }

    /// Counts a round. Returns the cause of the condition, if there is one.
    pub(super) fn update(&mut self, directory: &Directory, latest: &Latest) -> Option<String> {
        let vanished = self.count(&without_unexplained_stops(directory, latest), |sequence| {
            directory
                .agent_by_sequence(sequence)
                .is_some_and(|agent| is_expected(agent))
        })?;
        let sample = match self.hosts.len() {
            SAMPLE_MAX => format!(" in a sample of {SAMPLE_MAX}"),
            _ => String::new(),
        };
        Some(format!(
            "most hosts that were online have lost contact together: {}{sample}",
            names(directory, &vanished)
        ))
    }

    /// The sequences of the vanished hosts, if they are the majority.
    fn count(&mut self, latest: &Latest, is_expected: impl Fn(u64) -> bool) -> Option<Vec<u64>> {
        for host in self.hosts.values_mut() {
            host.missed += 1;
            host.has_left |= !is_expected(host.sequence)
                || latest
                    .get(&host.sequence)
                    .is_some_and(|contact| contact.has_stopped);
        }
        for (&sequence, contact) in latest {
            if contact.age_seconds <= PRESENT_WITHIN
                && !contact.has_stopped
                && is_expected(sequence)
            {
                self.hosts.insert(
                    rank(sequence),
                    Watched {
                        sequence,
                        missed: 0,
                        has_left: false,
                    },
                );
            }
        }
        while self.hosts.len() > SAMPLE_MAX {
            self.hosts.pop_last();
        }
        let vanished: Vec<_> = self
            .hosts
            .values()
            .filter(|host| host.missed >= VANISHED_AFTER && !host.has_left)
            .map(|host| host.sequence)
            .collect();
        let is_most = vanished.len() >= VANISHED_MIN && 2 * vanished.len() > self.hosts.len();
        self.hosts.retain(|_, host| match (host.has_left, is_most) {
            // Longer than hosts that vanished at the same time, which would otherwise become the majority.
            (true, _) => host.missed < 2 * VANISHED_AFTER + TOGETHER,
            (false, true) => host.missed < KEPT,
            (false, false) => host.missed < VANISHED_AFTER + TOGETHER,
        });
        is_most.then_some(vanished)
    }
}

/// Treats the stops that `hosts_silent` cannot judge as a loss of contact.
fn without_unexplained_stops(directory: &Directory, latest: &Latest) -> Latest {
    let mut latest = latest.clone();
    for (sequence, contact) in &mut latest {
        let agent = directory.agent_by_sequence(*sequence);
        if agent.is_some_and(|agent| may_be_scaled_in(agent, contact)) {
            contact.has_stopped = false;
        }
    }
    latest
}

/// Whether the agent should stay in contact. Downstream clusters have conditions of their own.
fn is_expected(agent: &Agent) -> bool {
    !agent.is_banned() && agent.member.is_none()
}

/// A random order that is the same on all nodes, so that they name the same hosts.
fn rank(sequence: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(sequence);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use chancery_api::chancery::inspect::v1::Contact;
    use chancery_api::chancery::watch::v1::StopReason;

    use super::super::testing::directory_of;
    use super::*;

    fn contacts(hosts: Range<u64>, has_stopped: bool) -> Latest {
        hosts
            .map(|sequence| {
                (
                    sequence,
                    Contact {
                        has_stopped,
                        ..Contact::default()
                    },
                )
            })
            .collect()
    }

    impl Fleet {
        fn of(hosts: u64) -> Self {
            let mut fleet = Self::default();
            assert_eq!(fleet.alarms(1, hosts), 0);
            fleet
        }

        /// The number of rounds with a condition while so many hosts are online.
        fn alarms(&mut self, rounds: u64, online: u64) -> usize {
            let latest = contacts(0..online, false);
            (0..rounds)
                .filter_map(|_| self.count(&latest, |_| true))
                .count()
        }
    }

    #[test]
    fn count_most_hosts_silent_reports_until_half_are_back() {
        let mut fleet = Fleet::of(10);
        assert_eq!(fleet.alarms(VANISHED_AFTER - 1, 4), 0);
        assert_eq!(fleet.alarms(1_000, 4), 1_000);
        assert_eq!(fleet.alarms(100, 5), 0);
    }

    #[test]
    fn count_single_host_or_slow_decline_is_quiet() {
        assert_eq!(Fleet::of(1).alarms(100, 0), 0);
        let mut fleet = Fleet::of(20);
        for online in (3..20).rev() {
            assert_eq!(fleet.alarms(60 / ROUND, online), 0, "{online}");
        }
    }

    #[test]
    fn count_hosts_shut_down_or_evicted_is_quiet() {
        let mut fleet = Fleet::of(10);
        // Two notices are lost.
        assert_eq!(fleet.count(&contacts(2..10, true), |_| true), None);
        assert_eq!(fleet.alarms(100, 0), 0);

        let mut fleet = Fleet::of(10);
        assert_eq!(fleet.alarms(VANISHED_AFTER, 0), 1);
        assert_eq!(fleet.count(&Latest::new(), |_| false), None);
    }

    #[test]
    fn update_most_cloud_instances_stop_reports_only_without_a_reason() {
        let directory = directory_of((1..=4).map(|sequence| Agent {
            sequence,
            attestation_type: "aws_iid".into(),
            ..Agent::default()
        }));
        for (reason, is_reported) in [
            (StopReason::Unspecified, true),
            (StopReason::PowerOff, false),
        ] {
            let mut fleet = Fleet::default();
            assert_eq!(fleet.update(&directory, &contacts(1..5, false)), None);
            let mut stopped = contacts(1..5, true);
            for contact in stopped.values_mut() {
                contact.age_seconds = PRESENT_WITHIN + 1;
                contact.set_stop_reason(reason);
            }
            let causes = (0..VANISHED_AFTER).filter_map(|_| fleet.update(&directory, &stopped));
            assert_eq!(causes.count(), usize::from(is_reported), "{reason:?}");
        }
    }

    #[test]
    fn count_large_fleet_judges_by_a_bounded_sample() {
        for (online, alarms) in [(6_000, 0), (4_000, 1)] {
            let mut fleet = Fleet::of(10_000);
            assert_eq!(fleet.alarms(VANISHED_AFTER, online), alarms);
            assert_eq!(fleet.hosts.len(), SAMPLE_MAX);
        }
    }
}
