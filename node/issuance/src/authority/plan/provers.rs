//! Which members must be able to use a new key before it signs.

use std::collections::{BTreeMap, BTreeSet};

use chancery_raft_store::model::Authority;

use super::thresholds::PRESENT_WITHIN;

/// The members that stay in the cluster, as one node knows them.
#[derive(Clone, Debug, Default)]
pub struct Provers {
    /// Those that it has seen, including itself, and how many seconds ago.
    pub seen: BTreeMap<u64, i64>,
    /// Those whose keys are not in a token. With a key in a shared token they sign only X.509-SVIDs, with
    /// intermediates that other members certify.
    pub tokenless: BTreeSet<u64>,
    /// The voters.
    pub voters: BTreeSet<u64>,
}

impl Provers {
    /// The members that were seen within so many seconds.
    pub fn seen_within(&self, seconds: i64) -> impl Iterator<Item = u64> {
        let seen = self.seen.iter();
        seen.filter(move |(_, ago)| **ago <= seconds)
            .map(|(id, _)| *id)
    }

    /// Whether a member answers.
    pub fn is_present(&self, node: u64) -> bool {
        self.seen
            .get(&node)
            .is_some_and(|ago| *ago <= PRESENT_WITHIN)
    }

    /// The members whose proof of `next` is missing: its owner, or for a shared key those that were seen within so
    /// many `seconds`, and those of [`Self::missing_copies`].
    pub fn missing(&self, next: &Authority, seconds: i64) -> BTreeSet<u64> {
        let can_use = |id: &u64| {
            next.is_copied() || !next.kind().signs_tokens() || !self.tokenless.contains(id)
        };
        let mut missing = match next.node_id {
            0 => self.seen_within(seconds).filter(can_use).collect(),
            owner => BTreeSet::from([owner]),
        };
        missing.retain(|id| !next.proved_by.contains(id));
        missing.extend(self.missing_copies(next));
        missing
    }

    /// Whether a majority of the voters has signed with the key of a shared authority.
    pub fn is_proved_by_majority(&self, authority: &Authority) -> bool {
        let proved = |id: &&u64| authority.proved_by.contains(id);
        authority.node_id == 0 && 2 * self.voters.iter().filter(proved).count() > self.voters.len()
    }

    /// The voters without a copy of the key, unless a majority has one. It must survive what the cluster survives.
    pub fn missing_copies(&self, authority: &Authority) -> BTreeSet<u64> {
        let lacks = |id: &u64| authority.is_copied() && !authority.proved_by.contains(id);
        let without: BTreeSet<_> = self.voters.iter().copied().filter(lacks).collect();
        match 2 * without.len() < self.voters.len() {
            true => BTreeSet::new(),
            false => without,
        }
    }
}

/// A sentence about one node or several.
pub(in crate::authority) fn nodes(ids: &BTreeSet<u64>, one: &str, many: &str) -> String {
    let names: Vec<_> = ids.iter().map(u64::to_string).collect();
    match names.as_slice() {
        [name] => format!("node {name} {one}"),
        names => format!("nodes {} {many}", names.join(", ")),
    }
}
