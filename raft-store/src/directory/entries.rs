//! Registration entries, with an index for each kind of lookup.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::SERVER_PATH;
use super::basis::{Changes, LookupKey};
use super::by_name::ByName;
use super::expiry::Expiry;
use crate::model::{Entry, Selector};

/// Entries of one SPIFFE ID that are compared with a new entry for similarity. If there are more,
/// it is cheaper to search the tables.
const LOOKED_AT_MAX: usize = 16;

/// Every entry, with its indexes.
#[derive(Debug)]
pub(super) struct Entries {
    by_id: ByName,
    pub(super) by_sequence: BTreeMap<u64, Arc<Entry>>,
    /// Entry ids by expiry.
    pub(super) expiry: Expiry<String>,
    /// By parent path; node aliases are children of the server.
    pub(super) children: ByName,
    /// By SPIFFE path.
    pub(super) named: ByName,
    /// Node aliases by their smallest selector, then by sequence: an alias can only apply to an
    /// agent that has that selector.
    aliases: BTreeMap<Selector, BTreeMap<u64, Arc<Entry>>>,
    pub(super) changes: Changes,
}

impl Default for Entries {
    fn default() -> Self {
        Self {
            by_id: ByName::new(|entry| &entry.id),
            by_sequence: BTreeMap::new(),
            expiry: Expiry::default(),
            children: ByName::new(|entry| &entry.parent_path),
            named: ByName::new(|entry| &entry.spiffe_path),
            aliases: BTreeMap::new(),
            changes: Changes::default(),
        }
    }
}

impl Entries {
    /// Adds an entry with a new id.
    pub(super) fn insert(&mut self, entry: Arc<Entry>) {
        self.index(&entry);
        self.by_sequence.insert(entry.sequence, entry);
    }

    /// Adds the entry to all indexes but the one by sequence.
    pub(super) fn index(&mut self, entry: &Arc<Entry>) {
        self.changes.note(LookupKey::Children(&entry.parent_path));
        self.by_id.insert(entry);
        self.named.insert(entry);
        self.children.insert(entry);
        if entry.expires_at != 0 {
            self.expiry.add(entry.expires_at, entry.id.clone());
        }
        if let Some(selector) = alias_selector(entry) {
            self.changes.note(LookupKey::aliases(selector));
            let aliases = self.aliases.entry(selector.clone()).or_default();
            aliases.insert(entry.sequence, Arc::clone(entry));
        }
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Arc<Entry>> {
        let entry = self.get(id).cloned()?;
        self.changes.note(LookupKey::Children(&entry.parent_path));
        self.by_id.remove(&entry);
        self.named.remove(&entry);
        self.children.remove(&entry);
        self.by_sequence.remove(&entry.sequence);
        self.expiry.remove(entry.expires_at, entry.id.clone());
        if let Some(selector) = alias_selector(&entry) {
            self.changes.note(LookupKey::aliases(selector));
            if let Some(aliases) = self.aliases.get_mut(selector) {
                aliases.remove(&entry.sequence);
                if aliases.is_empty() {
                    self.aliases.remove(selector);
                }
            }
        }
        Some(entry)
    }

    pub(super) fn get(&self, id: &str) -> Option<&Arc<Entry>> {
        self.by_id.from(id, 0).next()
    }

    /// Whether there may be an entry with the same SPIFFE ID, parent and selector set; `false` is
    /// certain.
    pub(super) fn may_have_similar(&self, entry: &Entry) -> bool {
        let mut named = self.named.from(&entry.spiffe_path, 0);
        let mut looked_at = named.by_ref().take(LOOKED_AT_MAX);
        looked_at.any(|other| other.parent_path == entry.parent_path) || named.next().is_some()
    }

    /// Node aliases that may apply to an agent with this selector.
    pub(super) fn aliases(&self, selector: &Selector) -> impl Iterator<Item = &Arc<Entry>> {
        let aliases = self.aliases.get(selector).into_iter();
        aliases.flat_map(BTreeMap::values)
    }
}

/// The selector under which an alias is indexed: its smallest.
fn alias_selector(entry: &Entry) -> Option<&Selector> {
    (entry.parent_path == SERVER_PATH)
        .then(|| entry.selectors.iter().min())
        .flatten()
}
