//! Warns when an equal hint hides an entry: of several identities with one hint, a process receives only the first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Entry;

/// Entries that one call compares, so that large batches below large parents stay fast.
const COMPARISONS_MAX: usize = 100_000;

/// Warnings about the entries that were just `written`. Agents log the cases that only a running process shows.
pub(super) fn warnings<'a>(
    directory: &Directory,
    sight: &Sight,
    written: impl Iterator<Item = &'a Arc<Entry>>,
) -> BTreeSet<String> {
    let mut by_parent: BTreeMap<&str, Vec<&Entry>> = BTreeMap::new();
    for entry in written.filter(|entry| !entry.hint.is_empty()) {
        let siblings = by_parent.entry(entry.parent_path.as_str()).or_default();
        siblings.push(entry);
    }
    let pairs = by_parent.iter().flat_map(|(parent, written)| {
        directory
            .entries_of_parent_after(parent, 0)
            .flat_map(move |other| written.iter().map(move |entry| (*entry, &**other)))
    });
    pairs
        .take(COMPARISONS_MAX)
        .filter_map(|(entry, other)| {
            let warning = warning(entry, other).or_else(|| warning(other, entry));
            warning.filter(|_| sight.has_path(&other.spiffe_path))
        })
        .collect()
}

/// A warning if `first` hides `later` from all processes that one of the two selects.
fn warning(first: &Entry, later: &Entry) -> Option<String> {
    let includes = |a: &Entry, b: &Entry| b.selectors.iter().all(|one| a.selectors.contains(one));
    let is_hidden = first.hint == later.hint
        && (first.position(), first.created_at, &first.id)
            < (later.position(), later.created_at, &later.id)
        && !first.store_svid
        && !later.store_svid
        && (includes(first, later) || includes(later, first));
    is_hidden.then(|| {
        format!(
            "entry {} has the same hint as the older entry {}, so a process that matches both receives only the older one; change one of the hints",
            later.id, first.id
        )
    })
}
