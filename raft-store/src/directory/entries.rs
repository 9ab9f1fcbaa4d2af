//! Registration entries, with an index for each kind of lookup.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::SERVER_PATH;
use super::basis::{Changes, LookupKey};
use super::by_name::ByName;
use super::by_prefix::{PathHashes, Prefixes};
use super::by_sequence::BySequence;
use super::departments::Counts;
use super::expiry::Expiry;
use super::pool::Pool;
use crate::model::{Entry, Selector, SvidValues};

/// Entries of one SPIFFE ID that are compared with a new entry for similarity. If there are more,
/// it is cheaper to search the tables.
const LOOKED_AT_MAX: usize = 16;

/// Every entry, with its indexes.
#[derive(Debug)]
pub(super) struct Entries {
    by_id: ByName,
    pub(super) by_sequence: BySequence<PathHashes>,
    /// Entry ids by expiry.
    pub(super) expiry: Expiry<String>,
    /// By parent path; node aliases are children of the server.
    pub(super) children: ByName,
    /// By SPIFFE path.
    pub(super) named: ByName,
    /// Node aliases by their smallest selector, then by sequence: an alias can only apply to an
    /// agent that has that selector.
    aliases: BTreeMap<Selector, BySequence>,
    /// Parent paths and hints.
    texts: Pool<String>,
    selectors: Pool<Vec<Selector>>,
    /// Lists of trust domains and of DNS names.
    names: Pool<Vec<String>>,
    svid_values: Pool<SvidValues>,
    /// Number of the entries with claims, by SPIFFE path.
    with_claims: Counts,
    /// The same for the entries that name hosts.
    host_names: Counts,
    pub(super) changes: Changes,
}

impl Default for Entries {
    fn default() -> Self {
        Self {
            by_id: ByName::new(|entry| entry.id.as_bytes()),
            by_sequence: BySequence::default(),
            expiry: Expiry::default(),
            children: ByName::new(|entry| entry.parent_path.as_bytes()),
            named: ByName::new(|entry| entry.spiffe_path.as_bytes()),
            aliases: BTreeMap::new(),
            texts: Pool::default(),
            selectors: Pool::default(),
            names: Pool::default(),
            svid_values: Pool::default(),
            with_claims: Counts::default(),
            host_names: Counts::default(),
            changes: Changes::default(),
        }
    }
}

impl Entries {
    /// Adds an entry with a new id.
    pub(super) fn insert(&mut self, entry: Entry) {
        let entry = self.begin_insert(entry);
        self.finish_insert(entry);
    }

    /// The part of [`Self::insert`] that can take entries in any order.
    pub(super) fn begin_insert(&mut self, mut entry: Entry) -> Arc<Entry> {
        self.texts.share(&mut entry.parent_path);
        self.texts.share(&mut entry.hint);
        self.selectors.share(&mut entry.selectors);
        self.names.share(&mut entry.federates_with);
        self.names.share(&mut entry.dns_names);
        self.svid_values.share(&mut entry.svid_values);
        if !entry.svid_values.claims.is_empty() {
            self.with_claims.add(&entry.spiffe_path);
        }
        if entry.names_hosts() {
            self.host_names.add(&entry.spiffe_path);
        }
        let entry = Arc::new(entry);
        self.by_id.insert(&entry);
        self.named.insert(&entry);
        if entry.expires_at != 0 {
            self.expiry.add(entry.expires_at, entry.id.to_string());
        }
        entry
    }

    /// The rest of [`Self::insert`], which is fastest in the order of the sequences.
    pub(super) fn finish_insert(&mut self, entry: Arc<Entry>) {
        self.changes
            .note(LookupKey::Children(entry.parent_path.as_bytes()));
        self.children.insert(&entry);
        if let Some(selector) = alias_selector(&entry) {
            self.changes.note(LookupKey::aliases(selector));
            let aliases = self.aliases.entry(selector.clone()).or_default();
            aliases.insert(Arc::clone(&entry));
        }
        self.by_sequence.insert(entry);
    }

    pub(super) fn remove(&mut self, id: &[u8]) -> Option<Arc<Entry>> {
        let entry = self.get(id).cloned()?;
        self.changes
            .note(LookupKey::Children(entry.parent_path.as_bytes()));
        self.by_id.remove(&entry);
        self.named.remove(&entry);
        self.children.remove(&entry);
        self.by_sequence.remove(entry.sequence);
        self.expiry.remove(entry.expires_at, entry.id.to_string());
        self.texts.release(&entry.parent_path);
        self.texts.release(&entry.hint);
        self.selectors.release(&entry.selectors);
        self.names.release(&entry.federates_with);
        self.names.release(&entry.dns_names);
        self.svid_values.release(&entry.svid_values);
        if !entry.svid_values.claims.is_empty() {
            self.with_claims.remove(&entry.spiffe_path);
        }
        if entry.names_hosts() {
            self.host_names.remove(&entry.spiffe_path);
        }
        if let Some(selector) = alias_selector(&entry) {
            self.changes.note(LookupKey::aliases(selector));
            if let Some(aliases) = self.aliases.get_mut(selector) {
                aliases.remove(entry.sequence);
                if aliases.first().is_none() {
                    self.aliases.remove(selector);
                }
            }
        }
        Some(entry)
    }

    pub(super) fn get(&self, id: &[u8]) -> Option<&Arc<Entry>> {
        self.by_id.from(id, 0).next()
    }

    /// From this sequence on, the entries whose SPIFFE path is within one of the prefixes, and some others.
    pub(super) fn with_id_in(
        &self,
        prefixes: &[&str],
        sequence: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let prefixes = Prefixes::new(prefixes);
        let all = self.by_sequence.with_tags_from(sequence);
        all.filter(move |(_, path)| prefixes.may_cover(path.id))
            .map(|(entry, _)| entry)
    }

    /// The entries whose SPIFFE path or parent path is within the prefix, and some others.
    pub(super) fn with_id_or_parent_in(
        &self,
        prefix: &str,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let prefix = Prefixes::new(&[prefix]);
        let all = self.by_sequence.with_tags_from(0);
        all.filter(move |(_, path)| prefix.may_cover(path.id) || prefix.may_cover(path.parent))
            .map(|(entry, _)| entry)
    }

    /// Whether there may be an entry with the same SPIFFE ID, parent and selector set; `false` is
    /// certain.
    pub(super) fn may_have_similar(&self, entry: &Entry) -> bool {
        let mut named = self.named.from(entry.spiffe_path.as_bytes(), 0);
        let mut looked_at = named.by_ref().take(LOOKED_AT_MAX);
        looked_at.any(|other| other.parent_path == entry.parent_path) || named.next().is_some()
    }

    /// Whether an entry with this SPIFFE path has claims.
    pub(super) fn has_claims(&self, path: &str) -> bool {
        self.with_claims.get(path) > 0
    }

    /// Whether an entry with this SPIFFE path names hosts.
    pub(super) fn names_hosts(&self, path: &str) -> bool {
        self.host_names.get(path) > 0
    }

    /// Node aliases that may apply to an agent with this selector.
    pub(super) fn aliases(&self, selector: &Selector) -> impl Iterator<Item = &Arc<Entry>> {
        let aliases = self.aliases.get(selector).into_iter();
        aliases.flat_map(|aliases| aliases.from(0))
    }
}

/// The selector under which an alias is indexed: its smallest.
fn alias_selector(entry: &Entry) -> Option<&Selector> {
    (entry.parent_path == SERVER_PATH)
        .then(|| entry.selectors.iter().min())
        .flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::model::Shared;

    /// Hosts have a hundred workloads each.
    fn entry(number: u64) -> Entry {
        let (host, workload) = (number / 100, number % 100);
        Entry {
            id: format!("{number:036}").into(),
            sequence: number + 1,
            spiffe_path: format!("/payments/host-{host}/workload-{workload}").into(),
            parent_path: format!("/spire/agent/join_token/{host:036}").into(),
            selectors: Shared::from(vec![Selector {
                kind: "unix".into(),
                value: format!("uid:{workload}"),
            }]),
            ..Entry::default()
        }
    }

    #[test]
    fn insert_typical_entries_takes_at_most_268_bytes_each() {
        // At this number the hash tables have just grown, as they have with a million.
        const COUNT: usize = 64_000;
        /// The counts of an `Arc`, a string or vector, and what it points to.
        const SHARED_BYTES: usize = 16 + 24 + 96;
        let mut entries = Entries::default();
        (0..COUNT as u64).for_each(|number| entries.insert(entry(number)));
        let mut copies = BTreeSet::new();
        for entry in entries.by_sequence.from(0) {
            copies.insert(entry.parent_path.as_ptr().addr());
            copies.insert(entry.selectors.as_ptr().addr());
            let own = std::ptr::from_ref::<Entry>(entry).addr();
            for name in [&entry.id, &entry.spiffe_path] {
                assert!((own..own + size_of::<Entry>()).contains(&name.as_ptr().addr()));
            }
        }
        let indexes = [&entries.by_id, &entries.named, &entries.children].map(ByName::bytes);
        let bytes = COUNT * (16 + size_of::<Entry>())
            + copies.len() * SHARED_BYTES
            + indexes.iter().sum::<usize>()
            + entries.by_sequence.bytes()
            + entries.texts.bytes()
            + entries.selectors.bytes();
        assert!(bytes / COUNT <= 268, "{} bytes", bytes / COUNT);
    }

    #[test]
    fn remove_last_entry_frees_shared_values() {
        let mut entries = Entries::default();
        for number in [1, 2] {
            entries.insert(Entry {
                hint: "hint".into(),
                federates_with: vec!["other.test".to_owned()].into(),
                dns_names: vec![format!("{number}.test")].into(),
                ..entry(number)
            });
        }
        let counts = |entries: &Entries| {
            (
                entries.texts.len(),
                entries.selectors.len(),
                entries.names.len(),
            )
        };
        assert_eq!(counts(&entries), (2, 2, 3));
        // A reader that still has an entry keeps nothing in the pools.
        let held = entries.remove(entry(1).id.as_bytes()).unwrap();
        assert_eq!(counts(&entries), (2, 1, 2));
        entries.remove(entry(2).id.as_bytes());
        assert_eq!(counts(&entries), (0, 0, 0));
        assert_eq!(held.hint, "hint");
    }
}
