//! What this node has seen of its peers, so that it can recognise a peer whose data directory was
//! rolled back.
//!
//! A node whose whole data directory was restored from an old copy, high-water mark included,
//! cannot notice that. Its peers can: they remember how far it had come. This memory is written in
//! one batch with each change of log and vote, and with log entries a leader sends what it has seen
//! of the other followers. So every disk records how far the others had come when its own log was
//! last written, even if all nodes stop at once. One gap remains: no disk records what a node
//! acknowledged after every other running node wrote its last log entry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::Message;

use super::Position;
use super::leader_starts::{LeaderStart, LeaderStarts};
use crate::store::StoreError;
use crate::types::Vote;
use crate::{History, codec};

/// What a node claims about itself. All of it is durable there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// Number of its start.
    pub boot: u64,
    /// Random number of its start; 0 if unknown.
    pub start_id: u64,
    /// Its vote.
    pub vote: Option<Vote>,
    /// Index of its last log entry. Decreases when a new leader truncates the log.
    pub last: Option<u64>,
    /// The log is not truncated up to this index while the vote stays the same.
    pub firm: Option<u64>,
    /// The log is never truncated up to this index.
    pub committed: Option<u64>,
}

/// The most advanced state that was seen of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sighting {
    /// Number of its start.
    pub boot: u64,
    /// Random number of that start; 0 if unknown.
    pub start_id: u64,
    /// Its vote.
    pub vote: Option<Vote>,
    /// The highest firm index under that vote.
    pub firm: Option<u64>,
    /// The highest committed index.
    pub committed: Option<u64>,
}

impl Sighting {
    /// Takes over what the node claims about itself, or what is known about it otherwise. Missing
    /// fields change nothing.
    pub fn absorb(&mut self, claim: &Claim) {
        if claim.boot > self.boot {
            (self.boot, self.start_id) = (claim.boot, claim.start_id);
        } else if claim.boot == self.boot && self.start_id == 0 {
            self.start_id = claim.start_id;
        }
        if claim.vote > self.vote {
            // A new leader may truncate what was firm under the last one.
            let same = leader_of(self.vote) == leader_of(claim.vote);
            self.vote = claim.vote;
            self.firm = if same {
                self.firm.max(claim.firm)
            } else {
                claim.firm
            };
        } else if leader_of(claim.vote) == leader_of(self.vote) {
            self.firm = self.firm.max(claim.firm);
        }
        self.committed = self.committed.max(claim.committed);
    }

    /// What the node that now sends `claim` has lost; `None` if it has lost nothing.
    pub fn missing_in(&self, claim: &Claim) -> Option<String> {
        let index = |i: Option<u64>| i.map_or("nothing".to_owned(), |i| format!("log entry {i}"));
        if claim.boot < self.boot {
            return Some(format!(
                "it reports start {}, but was seen at start {}",
                claim.boot, self.boot
            ));
        }
        if self.is_another_start(claim) {
            return Some(format!(
                "its start {} was counted twice: it was seen before at that start, with a newer data directory",
                claim.boot
            ));
        }
        if claim.vote < self.vote {
            let text = |v: Option<Vote>| {
                v.map_or("no vote".to_owned(), |v| {
                    format!(
                        "the vote for node {} in term {}",
                        v.leader_id.node_id, v.leader_id.term
                    )
                })
            };
            return Some(format!(
                "it has {}, but was seen with {}",
                text(claim.vote),
                text(self.vote)
            ));
        }
        let firm = if leader_of(claim.vote) == leader_of(self.vote) {
            self.firm.max(self.committed)
        } else {
            self.committed
        };
        (claim.last < firm).then(|| {
            format!(
                "its log ends with {}, but was seen with {}",
                index(claim.last),
                index(firm)
            )
        })
    }

    /// A node counts each start on disk before it sends anything. Two starts with the same number
    /// therefore had different copies of the disk.
    fn is_another_start(&self, claim: &Claim) -> bool {
        let known = claim.boot != 0 && claim.start_id != 0 && self.start_id != 0;
        known && claim.boot == self.boot && claim.start_id != self.start_id
    }
}

fn leader_of(vote: Option<Vote>) -> Option<(u64, u64)> {
    vote.map(|v| (v.leader_id.term, v.leader_id.node_id))
}

#[derive(Clone, PartialEq, Message)]
struct Rows {
    #[prost(message, repeated, tag = "1")]
    nodes: Vec<Row>,
    /// The oldest first. Versions that store only the latest leader here read the last one.
    #[prost(message, repeated, tag = "2")]
    leaders: Vec<LeaderStart>,
}

#[derive(Clone, PartialEq, Message)]
struct Row {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(uint64, tag = "2")]
    boot: u64,
    #[prost(bytes = "vec", optional, tag = "3")]
    vote: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "4")]
    firm: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    committed: Option<u64>,
    #[prost(fixed64, tag = "6")]
    start_id: u64,
}

impl Rows {
    fn read(stored: &[u8]) -> Result<Self, StoreError> {
        Self::decode(stored)
            .map_err(|_| StoreError::corrupt("the recorded state of other nodes does not decode"))
    }
}

/// What one node has seen of others, and what it may claim about itself. Cheap to clone.
#[derive(Clone)]
pub struct PeerHistory {
    position: Arc<Mutex<Position>>,
    seen: Arc<Mutex<BTreeMap<u64, Sighting>>>,
    leaders: Arc<Mutex<LeaderStarts>>,
}

impl PeerHistory {
    pub(super) fn new(
        position: Arc<Mutex<Position>>,
        stored: Option<Vec<u8>>,
    ) -> Result<Self, StoreError> {
        let stored = stored.unwrap_or_default();
        Ok(Self {
            position,
            seen: Arc::new(Mutex::new(Self::remembered(&stored)?)),
            leaders: Arc::new(Mutex::new(LeaderStarts(Rows::read(&stored)?.leaders))),
        })
    }

    /// Decodes what a store records of other nodes, by node id. `stored` is the row
    /// [`SEEN`](super::key::SEEN).
    ///
    /// # Errors
    /// The row does not decode.
    pub fn remembered(stored: &[u8]) -> Result<BTreeMap<u64, Sighting>, StoreError> {
        let rows = Rows::read(stored)?;
        let mut seen = BTreeMap::new();
        for row in rows.nodes {
            let vote = row.vote.map(|b| codec::decode_vote(&b)).transpose()?;
            let sighting = Sighting {
                boot: row.boot,
                start_id: row.start_id,
                vote,
                firm: row.firm,
                committed: row.committed,
            };
            seen.insert(row.node_id, sighting);
        }
        Ok(seen)
    }

    /// The row to store; `None` if no node was seen yet.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let seen = self.seen();
        if seen.is_empty() {
            return None;
        }
        let nodes = seen.iter().map(|(node_id, s)| Row {
            node_id: *node_id,
            boot: s.boot,
            start_id: s.start_id,
            vote: s.vote.as_ref().map(codec::encode_vote),
            firm: s.firm,
            committed: s.committed,
        });
        let rows = Rows {
            nodes: nodes.collect(),
            leaders: self.leader_starts(),
        };
        Some(rows.encode_to_vec())
    }

    fn position(&self) -> Position {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn seen(&self) -> MutexGuard<'_, BTreeMap<u64, Sighting>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn leaders(&self) -> MutexGuard<'_, LeaderStarts> {
        self.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What this node may claim about itself. `boot` and `start_id` are the number and the random
    /// number of its start; log entries up to `applied` are known to be committed.
    pub fn claim(&self, boot: u64, start_id: u64, applied: u64) -> Claim {
        let position = self.position();
        let last = position.last.map(|id| id.index);
        let committed = last.map(|last| last.min(applied));
        // The log entries of the leader it voted for stay while that node leads; older ones may
        // still be truncated by it.
        let of_leader = position
            .vote
            .zip(position.last)
            .is_some_and(|(vote, last)| vote.committed && vote.leader_id == last.leader_id);
        Claim {
            boot,
            start_id,
            vote: position.vote,
            last,
            firm: if of_leader { last } else { committed },
            committed,
        }
    }

    /// What was seen of all nodes but `except`, by node id.
    pub fn seen_of_others(&self, except: u64) -> Vec<(u64, Sighting)> {
        let seen = self.seen();
        let others = seen.iter().filter(|(id, _)| **id != except);
        others.map(|(id, sighting)| (*id, *sighting)).collect()
    }

    /// What was seen of a node.
    pub fn seen_of(&self, node: u64) -> Option<Sighting> {
        self.seen().get(&node).copied()
    }

    /// Takes over what is known of a node.
    pub fn absorb(&self, node: u64, claim: &Claim) {
        self.seen().entry(node).or_default().absorb(claim);
    }

    /// Takes over what a node claims about itself. A node at an older start, or at a newer one with
    /// less than was seen of it, is refused.
    ///
    /// Calls may overtake each other: a claim with less from a start that was already seen may just
    /// be late, and is ignored; see [`PeerHistory::vouch`].
    ///
    /// # Errors
    /// What is missing, and what was seen.
    pub fn meet(&self, node: u64, claim: &Claim) -> Result<(), (String, Sighting)> {
        let mut seen = self.seen();
        let sighting = seen.entry(node).or_default();
        if (claim.boot != sighting.boot || sighting.is_another_start(claim))
            && let Some(missing) = sighting.missing_in(claim)
        {
            return Err((missing, *sighting));
        }
        sighting.absorb(claim);
        Ok(())
    }

    /// The starts in which the recent leaders of this log led.
    pub fn leader_starts(&self) -> Vec<LeaderStart> {
        self.leaders().0.clone()
    }

    /// Records the starts of the leaders of a log that this node leads or follows.
    pub fn adopt_leader_starts(&self, starts: &[LeaderStart]) {
        self.leaders().adopt(starts);
    }

    /// Whether this log has entries of a leader that led the same term in another start, according
    /// to `starts`. `applied` is the history of the applied part.
    pub fn has_other_start(&self, starts: &[LeaderStart], applied: &History) -> bool {
        let last = self.position().last;
        self.leaders().repeated_in(starts).any(|leader| {
            let mut ids = applied.leaders().iter().chain(&last);
            ids.any(|id| id.leader_id == leader)
        })
    }

    /// Whether a node claims to have everything that was seen of it. For vote requests, which may
    /// be refused because of a late claim without harm.
    ///
    /// # Errors
    /// What is missing, and what was seen.
    pub fn vouch(&self, node: u64, claim: &Claim) -> Result<(), (String, Sighting)> {
        let Some(sighting) = self.seen_of(node) else {
            return Ok(());
        };
        let missing = sighting.missing_in(claim);
        missing.map_or(Ok(()), |missing| Err((missing, sighting)))
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::types::LogId;

    fn vote(term: u64, node_id: u64, committed: bool) -> Option<Vote> {
        Some(Vote {
            leader_id: LeaderId { term, node_id },
            committed,
        })
    }

    fn claim(boot: u64, term: u64, last: u64, firm: u64, committed: u64) -> Claim {
        Claim {
            boot,
            start_id: boot,
            vote: vote(term, 1, true),
            last: Some(last),
            firm: Some(firm),
            committed: Some(committed),
        }
    }

    #[test]
    fn missing_in_reports_rollback_but_not_truncation() {
        let mut seen = Sighting::default();
        seen.absorb(&claim(3, 7, 20, 20, 15));
        for (what, now, missing) in [
            ("as it was", claim(3, 7, 20, 20, 15), None),
            ("restarted", claim(4, 7, 20, 15, 0), None),
            ("further", claim(4, 8, 30, 30, 30), None),
            ("truncated by another leader", claim(4, 8, 16, 16, 15), None),
            ("an older start", claim(2, 7, 20, 20, 15), Some("start 2")),
            (
                "a start that was counted twice",
                Claim {
                    start_id: 99,
                    ..claim(3, 7, 30, 30, 30)
                },
                Some("start 3 was counted twice"),
            ),
            ("an older vote", claim(4, 6, 20, 20, 15), Some("term 6")),
            (
                "a shorter log",
                claim(4, 7, 19, 15, 15),
                Some("log entry 19, but was seen with log entry 20"),
            ),
            (
                "less than committed",
                claim(4, 8, 14, 14, 14),
                Some("log entry 15"),
            ),
            (
                "no log",
                Claim {
                    last: None,
                    ..claim(4, 8, 0, 0, 0)
                },
                Some("nothing"),
            ),
            (
                "a vote that is not elected any more",
                Claim {
                    vote: vote(7, 1, false),
                    ..claim(4, 7, 20, 20, 15)
                },
                Some("term 7"),
            ),
        ] {
            let found = seen.missing_in(&now);
            assert_eq!(found.is_some(), missing.is_some(), "{what}: {found:?}");
            if let (Some(found), Some(part)) = (found, missing) {
                assert!(found.contains(part), "{what}: {found}");
            }
        }
    }

    #[test]
    fn has_other_start_of_a_leader_in_the_log_is_detected_after_a_restart() {
        let start = |term, start_id| LeaderStart {
            term,
            node_id: 2,
            start_id,
        };
        let position = Arc::new(Mutex::new(Position {
            last: Some(LogId::new(start(7, 0).leader(), 20)),
            ..Position::default()
        }));
        let open = |row| PeerHistory::new(Arc::clone(&position), row).expect("it decodes");
        let before = open(None);
        before.absorb(2, &claim(3, 7, 20, 20, 15));
        before.adopt_leader_starts(&[5, 6, 7, 8].map(|term| start(term, 100)));
        let after = open(before.encode());
        let applied = History::new(Vec::new(), Some(LogId::new(start(5, 0).leader(), 9)));
        let differs = |term, start_id| after.has_other_start(&[start(term, start_id)], &applied);
        assert!(!differs(7, 100), "the same start");
        assert!(differs(7, 101), "the last log entry");
        assert!(differs(5, 101), "an applied log entry");
        assert!(!differs(6, 101) && !differs(8, 101), "no log entry");
    }

    #[test]
    fn absorb_new_leader_resets_firm_index() {
        let mut seen = Sighting::default();
        seen.absorb(&claim(3, 7, 20, 20, 15));
        seen.absorb(&claim(3, 8, 18, 15, 15));
        assert_eq!((seen.firm, seen.committed), (Some(15), Some(15)));
        // An acknowledgement contains neither start nor commit index.
        let acknowledged = Claim {
            firm: Some(19),
            vote: vote(8, 1, true),
            ..Claim::default()
        };
        seen.absorb(&acknowledged);
        assert_eq!(
            (seen.boot, seen.firm, seen.committed),
            (3, Some(19), Some(15))
        );
        // A late claim changes nothing.
        seen.absorb(&claim(2, 7, 20, 20, 12));
        assert_eq!(
            (seen.boot, seen.vote, seen.firm),
            (3, vote(8, 1, true), Some(19))
        );
    }
}
