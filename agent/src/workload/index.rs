//! Finds the identities that match the selectors of a workload.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use chancery_base::lock;
use chancery_identity::selector::{Selector, SelectorSet};

use super::uncertain::BySource;
use crate::entry::Entry;
use crate::snapshot::{Identity, Snapshot, Snapshots};

/// A snapshot and its identities by one selector each, so that a lookup does not scan all of them.
pub(super) struct IdentityIndex {
    pub(super) snapshot: Arc<Snapshot>,
    by_selector: HashMap<Selector, Vec<Identity>>,
    pub(super) by_source: BySource,
    /// The entries that were logged as hidden by an equal hint, by id.
    hidden: Mutex<HashMap<String, Arc<Entry>>>,
}

/// The index of the latest snapshot, built once for all callers. Cheap to clone.
#[derive(Clone)]
pub(super) struct LatestIndex {
    snapshots: Snapshots,
    last: Arc<Mutex<Option<Arc<IdentityIndex>>>>,
}

impl LatestIndex {
    pub(super) fn of(snapshots: Snapshots) -> Self {
        Self {
            snapshots,
            last: Arc::default(),
        }
    }

    /// Receives every snapshot.
    pub(super) fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    /// `None` before the first sync.
    pub(super) fn get(&self) -> Option<Arc<IdentityIndex>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let snapshot = self.snapshots.borrow().clone()?;
        let outdated = last.take_if(|last| !Arc::ptr_eq(&last.snapshot, &snapshot));
        let index = last.get_or_insert_with(|| Arc::new(IdentityIndex::new(snapshot)));
        if let Some(outdated) = outdated {
            let mut hidden = std::mem::take(&mut *lock(&outdated.hidden));
            hidden.retain(|_, entry| index.snapshot.has(entry));
            *lock(&index.hidden) = hidden;
        }
        Some(Arc::clone(index))
    }
}

impl IdentityIndex {
    fn new(snapshot: Arc<Snapshot>) -> Self {
        let mut by_selector: HashMap<_, Vec<_>> = HashMap::new();
        for identity in snapshot.of_workloads() {
            // The last selector is rarely one that many workloads share, such as a user or
            // namespace. An entry without selectors matches nobody.
            if let Some(selector) = identity.entry.selectors.last() {
                let same = by_selector.entry(selector.clone()).or_default();
                same.push(identity.clone());
            }
        }
        Self {
            by_source: BySource::new(&snapshot),
            snapshot,
            by_selector,
            hidden: Mutex::default(),
        }
    }

    /// Identities whose selectors are all in `selectors`, in the order of responses.
    pub(super) fn all_matching(&self, selectors: &SelectorSet) -> Vec<&Identity> {
        let some = selectors.iter().filter_map(|s| self.by_selector.get(s));
        let mut matching: Vec<_> = some
            .flatten()
            .filter(|identity| {
                let mut wanted = identity.entry.selectors.iter();
                wanted.all(|selector| selectors.contains(selector))
            })
            .collect();
        matching.sort_unstable_by(|a, b| a.entry.order().cmp(&b.entry.order()));
        matching
    }

    /// As [`Self::all_matching`]. If several identities have the same hint, only the oldest one.
    pub(super) fn matching(&self, selectors: &SelectorSet) -> Vec<&Identity> {
        let mut matching = self.all_matching(selectors);
        let age = |identity: &Identity| {
            let entry = &identity.entry;
            (entry.position, entry.created_at, entry.id.clone())
        };
        let mut oldest: HashMap<&str, &Identity> = HashMap::new();
        for identity in &matching {
            let before = oldest.entry(&identity.entry.hint).or_insert(identity);
            if age(identity) < age(before) {
                *before = identity;
            }
        }
        matching.retain(|identity| {
            let hint = identity.entry.hint.as_str();
            let is_served = hint.is_empty() || oldest[hint].entry.id == identity.entry.id;
            if !is_served {
                self.report_hidden(&identity.entry, &oldest[hint].entry);
            }
            is_served
        });
        matching
    }

    /// Logs each version of an entry once.
    fn report_hidden(&self, entry: &Arc<Entry>, older: &Entry) {
        let before = lock(&self.hidden).insert(entry.id.clone(), Arc::clone(entry));
        if before.is_none() {
            tracing::warn!(
                entry = entry.id,
                spiffe_id = entry.spiffe_id,
                hint = entry.hint,
                older_entry = older.id,
                "a workload does not receive an identity, because an older entry has the same hint; change one of the hints"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::workload::testing::{Host, selectors};

    #[test]
    fn get_of_an_unchanged_snapshot_returns_the_same_index() {
        let published = watch::Sender::new(None);
        let latest = LatestIndex::of(published.subscribe());
        assert!(latest.get().is_none());
        let mut before = None;
        for _ in 0..2 {
            let snapshot = Host::default().snapshot();
            published.send_replace(Some(Arc::clone(&snapshot)));
            let first = latest.get().expect("is published");
            let again = latest.clone().get().expect("is published");
            assert!(Arc::ptr_eq(&first, &again) && Arc::ptr_eq(&first.snapshot, &snapshot));
            assert!(
                !before
                    .replace(first)
                    .is_some_and(|old| Arc::ptr_eq(&old, &again))
            );
        }
    }

    #[test]
    fn matching_returns_entries_whose_selectors_are_all_present() {
        let host = Host::default()
            .entry("b", &["unix:uid:1"], "")
            .entry("a", &["unix:gid:1", "unix:uid:1"], "")
            .entry("c", &["unix:uid:2"], "")
            .entry("nobody", &[], "");
        let snapshot = host.snapshot();
        let ids = |of: &[&str]| {
            let index = IdentityIndex::new(Arc::clone(&snapshot));
            let identities = index.matching(&selectors(of));
            let ids = identities.iter().map(|i| i.entry.id.clone());
            ids.collect::<Vec<_>>()
        };
        assert_eq!(ids(&["unix:uid:1"]), ["b"]);
        assert_eq!(ids(&["unix:uid:1", "unix:gid:1"]), ["a", "b"]);
        assert!(ids(&["unix:uid:3"]).is_empty());
        assert!(ids(&[]).is_empty());
    }

    #[test]
    fn matching_orders_by_position_and_then_by_id() {
        let mut host = Host::default();
        let entries = [
            ("a", 9, "web"),
            ("b", 8, ""),
            ("c", 7, "web"),
            ("d", 0, ""),
            ("e", 0, ""),
        ];
        for (id, _, hint) in entries {
            host = host.entry(id, &["unix:uid:1"], hint);
        }
        let mut snapshot = Snapshot::clone(&host.snapshot());
        for (identity, (_, position, _)) in snapshot.identities.values_mut().zip(entries) {
            Arc::make_mut(&mut identity.entry).position = position;
        }
        let index = IdentityIndex::new(Arc::new(snapshot));
        let identities = index.matching(&selectors(&["unix:uid:1"]));
        let ids: Vec<_> = identities.iter().map(|i| i.entry.id.as_str()).collect();
        assert_eq!(ids, ["d", "e", "c", "b"]);
        assert_eq!(Vec::from_iter(lock(&index.hidden).keys()), ["a"]);
    }

    #[test]
    fn matching_with_equal_hints_returns_the_oldest_entry() {
        let host = Host::default()
            .created_at(9)
            .entry("a", &["unix:uid:1"], "web")
            .created_at(5)
            .entry("c", &["unix:uid:1"], "web")
            .entry("b", &["unix:uid:1"], "web")
            .entry("d", &["unix:uid:1"], "")
            .entry("e", &["unix:uid:1"], "");
        let snapshot = host.snapshot();
        let index = IdentityIndex::new(snapshot);
        let identities = index.matching(&selectors(&["unix:uid:1"]));
        let ids: Vec<_> = identities.iter().map(|i| i.entry.id.as_str()).collect();
        assert_eq!(ids, ["b", "d", "e"]);
    }
}
