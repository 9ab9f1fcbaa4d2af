//! How long removed members may still act on their old state.
//!
//! A member that is removed stops serving as soon as it learns of that, and then reports it. One
//! that the others cannot reach continues until its state is too old. Members confirm each other's
//! state, so it got its last confirmation no later than its last contact with one of them. Each
//! member reports its contacts with its status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::peer::v1::Contact;

use super::Consensus;
use super::status::Members;

/// Calls that confirm a state are recorded as contacts at most this much later.
const RECORDED_WITHIN: Duration = Duration::from_secs(2);

/// Contacts of this node with others since it started. Its own start is recorded as a contact
/// with itself.
#[derive(Debug)]
pub(super) struct Contacts(Mutex<BTreeMap<u64, Last>>);

/// The last contact with a node.
#[derive(Clone, Copy, Debug)]
struct Last {
    /// Boot time of this node.
    at: Duration,
    /// The node was removed and reported that it stopped.
    stopped: bool,
}

impl Contacts {
    /// Node `me` starts at boot time `at`.
    pub(super) fn start(me: u64, at: Duration) -> Self {
        let start = Last { at, stopped: false };
        Self(Mutex::new(BTreeMap::from([(me, start)])))
    }

    fn last(&self) -> MutexGuard<'_, BTreeMap<u64, Last>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Consensus {
    /// Records a call from or to a member that succeeded.
    pub(super) fn note_contact(&self, node: u64) {
        let at = self.clock().boottime();
        let last = Last { at, stopped: false };
        self.inner.contacts.last().insert(node, last);
    }

    /// Records that a removed member has stopped serving.
    pub(super) fn note_stopped(&self, node: u64) {
        let at = self.clock().boottime();
        let last = Last { at, stopped: true };
        self.inner.contacts.last().insert(node, last);
    }

    /// The last contact with each node since this one started, as peers receive it.
    pub(super) fn contacts(&self) -> Vec<Contact> {
        let now = self.clock().boottime();
        let last = self.inner.contacts.last();
        let contacts = last.iter().map(|(node_id, last)| Contact {
            node_id: *node_id,
            silent_ms: ms(now.saturating_sub(last.at)),
            stopped: last.stopped,
        });
        contacts.collect()
    }
}

impl Members {
    /// Those of the nodes `removed` that may still act on a state that was confirmed within `limit`.
    pub(super) fn may_still_act(&self, removed: Vec<u64>, limit: Duration) -> Vec<u64> {
        if removed.is_empty() {
            return removed;
        }
        let members: Vec<u64> = {
            let state = self.consensus.registry().read();
            state.members().map(|m| m.node_id).collect()
        };
        let mut reports = BTreeMap::from([(self.consensus.me(), self.consensus.contacts())]);
        let mut silent: BTreeSet<u64> = removed.iter().copied().collect();
        for id in members.into_iter().filter(|id| *id != self.consensus.me()) {
            match self.seen_lately(id) {
                Some(seen) => drop(reports.insert(id, seen.status.contacts)),
                None => drop(silent.insert(id)),
            }
        }
        let limit = ms(limit + RECORDED_WITHIN);
        let mut left = removed;
        left.retain(|id| confirmed_ms_ago(*id, &silent, &reports).is_some_and(|ago| ago <= limit));
        left
    }
}

/// The shortest time since a member can have confirmed the state of `node`; `None` if it has stopped.
/// `reports` are the contacts of the members that answer. The nodes in `silent` do not, and may have
/// confirmed it until their own last contact.
fn confirmed_ms_ago(
    node: u64,
    silent: &BTreeSet<u64>,
    reports: &BTreeMap<u64, Vec<Contact>>,
) -> Option<u64> {
    let mut of_node = reports.values().flatten().filter(|c| c.node_id == node);
    if of_node.any(|contact| contact.stopped) {
        return None;
    }
    let silence = |of: u64| {
        let by_report = reports.iter().map(|(by, contacts)| {
            let with = |id: u64| contacts.iter().find(|c| c.node_id == id);
            // A member knows nothing of the time before its start.
            let last = with(of).or_else(|| with(*by));
            last.map_or(0, |contact| contact.silent_ms)
        });
        by_report.min().unwrap_or(0)
    };
    let all = silent.iter().copied().chain([node]);
    all.map(silence).min()
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports of members 1 and 2: the other node, and the milliseconds since the last contact.
    fn reports(first: &[(u64, u64)], second: &[(u64, u64)]) -> BTreeMap<u64, Vec<Contact>> {
        let contacts = |of: &[(u64, u64)]| {
            let contacts = of.iter().map(|(node_id, silent_ms)| Contact {
                node_id: *node_id,
                silent_ms: *silent_ms,
                stopped: false,
            });
            contacts.collect()
        };
        BTreeMap::from([(1, contacts(first)), (2, contacts(second))])
    }

    #[test]
    fn confirmed_ms_ago_counts_from_the_last_contact_of_any_member() {
        let gone = BTreeSet::from([3]);
        let both = reports(&[(1, 9_000), (3, 8_000)], &[(2, 9_000), (3, 5_000)]);
        assert_eq!(confirmed_ms_ago(3, &gone, &both), Some(5_000));
        let restarted = reports(&[(1, 9_000), (3, 8_000)], &[(2, 40)]);
        let ago = confirmed_ms_ago(3, &gone, &restarted);
        assert_eq!(ago, Some(40), "node 2 may have met it before its start");
        let without_contacts = reports(&[(1, 9_000), (3, 8_000)], &[]);
        assert_eq!(confirmed_ms_ago(3, &gone, &without_contacts), Some(0));
    }

    #[test]
    fn confirmed_ms_ago_with_a_silent_member_counts_from_its_last_contact() {
        let both = reports(
            &[(1, 9_000), (3, 8_000), (4, 700)],
            &[(2, 9_000), (3, 8_000), (4, 900)],
        );
        let silent = BTreeSet::from([3, 4]);
        let ago = confirmed_ms_ago(3, &silent, &both);
        assert_eq!(ago, Some(700), "node 4 may have confirmed its state");
    }

    #[test]
    fn confirmed_ms_ago_node_that_reported_its_stop_is_none() {
        let mut both = reports(&[(1, 9_000), (3, 10)], &[(2, 9_000), (3, 10)]);
        for contact in both.get_mut(&2).into_iter().flatten() {
            contact.stopped = contact.node_id == 3;
        }
        assert_eq!(confirmed_ms_ago(3, &BTreeSet::from([3]), &both), None);
    }
}
