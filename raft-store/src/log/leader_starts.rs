//! Records, for each recent leader, in which start of its process it led.
//!
//! A leader that restarts is elected in a later term, unless its disk is an older copy. Then it can
//! lead the same term again, and write other log entries under the same log IDs. Only the random
//! number of its start distinguishes the two logs.

use openraft::impls::leader_id_adv::LeaderId;
use prost::Message;

/// Leaders that a node remembers and sends to its followers.
const LEADERS_MAX: usize = 16;

/// A leader, and the start of its process in which it led.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LeaderStart {
    /// Its term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Its node ID.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// Random number of that start; 0 if unknown.
    #[prost(fixed64, tag = "3")]
    pub start_id: u64,
}

impl LeaderStart {
    /// The leader in log IDs and votes.
    pub fn leader(&self) -> LeaderId<u64, u64> {
        LeaderId {
            term: self.term,
            node_id: self.node_id,
        }
    }
}

/// The most recent leaders, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderStarts(pub(super) Vec<LeaderStart>);

impl LeaderStarts {
    /// The leaders that `other` knows with another start.
    pub(super) fn repeated_in<'a>(
        &'a self,
        other: &'a [LeaderStart],
    ) -> impl Iterator<Item = LeaderId<u64, u64>> + 'a {
        let differs = |own: &&LeaderStart| {
            let mut same = other.iter().filter(|s| s.leader() == own.leader());
            same.any(|s| s.start_id != 0 && s.start_id != own.start_id)
        };
        self.0.iter().filter(differs).map(LeaderStart::leader)
    }

    /// Adds `starts`. They replace what was known of the same leaders.
    pub(super) fn adopt(&mut self, starts: &[LeaderStart]) {
        for start in starts.iter().filter(|start| start.start_id != 0) {
            let position = self
                .0
                .binary_search_by_key(&start.leader(), LeaderStart::leader);
            match position {
                Ok(at) => self.0[at] = *start,
                Err(at) => self.0.insert(at, *start),
            }
            if self.0.len() > LEADERS_MAX {
                self.0.remove(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(term: u64, start_id: u64) -> LeaderStart {
        LeaderStart {
            term,
            node_id: 2,
            start_id,
        }
    }

    #[test]
    fn repeated_in_needs_the_same_leader_with_another_known_start() {
        let own = LeaderStarts(vec![start(7, 100), start(8, 100)]);
        let repeated = |other: &[LeaderStart]| {
            let terms = own.repeated_in(other).map(|leader| leader.term);
            terms.collect::<Vec<_>>()
        };
        assert!(repeated(&[start(6, 1), start(7, 100), start(8, 0), start(9, 1)]).is_empty());
        assert_eq!(repeated(&[start(7, 101), start(9, 1)]), [7]);
    }

    #[test]
    fn adopt_many_leaders_keeps_the_latest_in_order() {
        let mut own = LeaderStarts::default();
        own.adopt(&(1..40).rev().map(|t| start(t, 5)).collect::<Vec<_>>());
        own.adopt(&[start(39, 6), start(38, 0), start(40, 0)]);
        let mut expected: Vec<_> = (24..39).map(|term| start(term, 5)).collect();
        expected.push(start(39, 6));
        assert_eq!(own.0, expected);
    }
}
