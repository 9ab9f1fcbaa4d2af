//! Makes SPIRE's agent notice an entry that was deleted and created again between two of its syncs.
//!
//! That agent replaces an SVID only if the entry's revision number has changed, and a new entry starts
//! at 0. It would serve the old entry's SVID to the new entry's workloads until the next renewal. So for
//! a while, agents that poll receive such an entry with another revision number.

use std::sync::Arc;

use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::ChangeKind;
use chancery_raft_store::model::{Entry, Text};
use quick_cache::sync::Cache;
use tokio::sync::broadcast::error::RecvError;

/// How long a deletion counts. A node forgets deletions when it restarts. Until the others do too, each
/// change of node makes an agent renew that SVID.
const REMEMBERED_SECONDS: i64 = 600;
/// Deletions that a node remembers.
const REMEMBERED_MAX: usize = 20_000;
/// The change feed reports a deletion a moment after the state has changed.
const FEED_DELAY_SECONDS: i64 = 2;

/// The Unix second of recent deletions, by entry ID. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Recreated(Arc<Cache<Text, i64>>);

impl Recreated {
    /// Follows the change feed on the current runtime.
    pub(crate) fn start(state: StateHandle) -> Self {
        let deleted = Arc::new(Cache::new(REMEMBERED_MAX));
        let recreated = Self(Arc::clone(&deleted));
        let mut feed = state.registry().subscribe();
        tokio::spawn(async move {
            loop {
                match feed.recv().await.map(|change| change.kind) {
                    Ok(ChangeKind::EntryRemoved(entry)) => {
                        deleted.insert(entry.id.clone(), state.own_clock());
                    }
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                }
            }
        });
        recreated
    }

    /// Whether `entry` was ever updated, or has the ID of a deleted entry that this node still remembers.
    pub(crate) fn has_changed(&self, entry: &Entry) -> bool {
        entry.revision_number != 0 || self.0.get(&entry.id).is_some()
    }

    /// Changes the revision numbers of recreated entries. Returns whether the result stays the same after
    /// `now`, so that it may be cached.
    pub(super) fn revise(&self, entries: &mut [Arc<Entry>], now: i64) -> bool {
        let mut is_final = true;
        for entry in entries {
            is_final &= now - entry.created_at > FEED_DELAY_SECONDS;
            let deleted_at = self.0.get(&entry.id);
            if deleted_at.is_some_and(|at| now - at < REMEMBERED_SECONDS) {
                // Above the bits of `EntryVersion`, and below those of `Estate::expand`.
                let offset = (entry.created_at.rem_euclid(1 << 15) + 1) << 32;
                Arc::make_mut(entry).revision_number ^= offset;
                is_final = false;
            }
        }
        is_final
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revise_recreated_entry_has_its_own_revision_for_a_while() {
        let recreated = Recreated(Arc::new(Cache::new(10)));
        recreated.0.insert("again".into(), 100);
        let revise = |id: &str, created_at, now| {
            let mut entries = [Arc::new(Entry {
                id: id.into(),
                created_at,
                ..Entry::default()
            })];
            let is_final = recreated.revise(&mut entries, now);
            (entries[0].revision_number, is_final)
        };
        assert_eq!(revise("other", 100, 100), (0, false));
        assert_eq!(revise("other", 100, 110), (0, true));
        assert_eq!(revise("again", 100, 110), (101 << 32, false));
        assert_eq!(revise("again", 101, 110), (102 << 32, false));
        assert_eq!(revise("again", 100, 100 + REMEMBERED_SECONDS), (0, true));
    }
}
