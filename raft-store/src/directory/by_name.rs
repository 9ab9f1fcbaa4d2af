//! Index of entries by one of their names: id, SPIFFE path or parent path.
//!
//! A million entries have three names each, so names are not stored here but read from the entries.
//! A name with a single entry takes one pointer. The order of the tables is never visible: they are
//! only used for lookups, and debug output is sorted.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::BuildHasher as _;
use std::sync::Arc;

use hashbrown::hash_table::Entry as Slot;
use hashbrown::{DefaultHashBuilder, HashTable};

use super::by_sequence::BySequence;
use crate::model::Entry;

/// A table reads all its entries when it grows, and readers wait meanwhile. Many small tables keep
/// each wait short.
const TABLES: usize = 256;

/// An index of entries. A name is either in `single` or in `several`.
pub(super) struct ByName {
    name: fn(&Entry) -> &[u8],
    single: Box<[HashTable<Arc<Entry>>]>,
    /// Names that have or had several entries, each with its hash. No list is empty.
    several: HashTable<(u64, BySequence)>,
    /// Randomly seeded, and several times faster than the standard library's.
    hasher: DefaultHashBuilder,
}

impl ByName {
    /// An empty index by the name that `name` returns.
    pub(super) fn new(name: fn(&Entry) -> &[u8]) -> Self {
        Self {
            name,
            single: (0..TABLES).map(|_| HashTable::new()).collect(),
            several: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
        }
    }

    pub(super) fn insert(&mut self, entry: &Arc<Entry>) {
        let (name_of, name) = (self.name, (self.name)(entry));
        let hash = self.hasher.hash_one(name);
        if let Some((_, list)) = self.several.find_mut(hash, is_list(name_of, name, hash)) {
            list.insert(Arc::clone(entry));
            return;
        }
        let rehash = |other: &Arc<Entry>| self.hasher.hash_one(name_of(other));
        match self.single[table(hash)].entry(hash, |other| name_of(other) == name, rehash) {
            Slot::Vacant(slot) => {
                slot.insert(Arc::clone(entry));
            }
            Slot::Occupied(slot) => {
                let mut list = BySequence::default();
                list.insert(slot.remove().0);
                list.insert(Arc::clone(entry));
                self.several
                    .insert_unique(hash, (hash, list), |(hash, _)| *hash);
            }
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        let (name_of, name) = (self.name, (self.name)(entry));
        let hash = self.hasher.hash_one(name);
        let is_same =
            |other: &Arc<Entry>| other.sequence == entry.sequence && name_of(other) == name;
        if let Ok(slot) = self.single[table(hash)].find_entry(hash, is_same) {
            slot.remove();
        } else if let Ok(mut slot) = self.several.find_entry(hash, is_list(name_of, name, hash)) {
            slot.get_mut().1.remove(entry.sequence);
            if slot.get().1.first().is_none() {
                slot.remove();
            }
        }
    }

    /// Entries with this name from this insertion sequence on, in insertion order.
    pub(super) fn from(
        &self,
        name: &[u8],
        sequence: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let hash = self.hasher.hash_one(name);
        let single = self.single[table(hash)].find(hash, |other| (self.name)(other) == name);
        let mut single = single.filter(|entry| entry.sequence >= sequence);
        let several = self.several.find(hash, is_list(self.name, name, hash));
        let mut several = several.map(|(_, list)| list.from(sequence));
        std::iter::from_fn(move || single.take().or_else(|| several.as_mut()?.next()))
    }

    /// Bytes of the index, without the entries.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let single = self.single.iter().map(HashTable::allocation_size);
        let lists = self.several.iter().map(|(_, list)| list.bytes());
        single.chain(lists).sum::<usize>() + self.several.allocation_size()
    }
}

impl fmt::Debug for ByName {
    /// In the order of the names: equal states have equal debug output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let firsts = self.several.iter().filter_map(|(_, list)| list.first());
        let names = self.single.iter().flatten().chain(firsts).map(|entry| {
            let name = (self.name)(entry);
            (
                String::from_utf8_lossy(name),
                Vec::from_iter(self.from(name, 0)),
            )
        });
        names.collect::<BTreeMap<_, _>>().fmt(f)
    }
}

/// The table for a hash. A table itself uses the lowest bits and the highest seven.
///
/// The last table gets twice as many names as the first. With equal shares, all would double their
/// size at the same time, and then be more than half empty.
fn table(hash: u64) -> usize {
    const ONE: u64 = 1 << 16;
    let x = (hash >> 40) % ONE;
    (x * (4 * ONE - x) * TABLES as u64 / (3 * ONE * ONE)) as usize
}

/// Returns a test for the list of this name.
fn is_list(
    name_of: fn(&Entry) -> &[u8],
    name: &[u8],
    hash: u64,
) -> impl Fn(&(u64, BySequence)) -> bool {
    move |(other, list)| *other == hash && list.first().is_some_and(|entry| name_of(entry) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(sequence: u64, path: &str) -> Arc<Entry> {
        Arc::new(Entry {
            sequence,
            spiffe_path: path.into(),
            ..Entry::default()
        })
    }

    #[test]
    fn insert_and_remove_in_any_order_keeps_sequence_order() {
        let mut index = ByName::new(|entry| entry.spiffe_path.as_bytes());
        let sequences = |index: &ByName, first| {
            let found = index.from(b"/a", first);
            found.map(|entry| entry.sequence).collect::<Vec<_>>()
        };
        for sequence in [3, 1, 2] {
            index.insert(&entry(sequence, "/a"));
        }
        index.insert(&entry(4, "/b"));
        assert_eq!(sequences(&index, 0), [1, 2, 3]);
        assert_eq!(sequences(&index, 2), [2, 3]);
        for gone in [2, 1, 3] {
            assert!(!sequences(&index, 0).is_empty());
            index.remove(&entry(gone, "/a"));
            // Removed already: no other entry is removed instead.
            index.remove(&entry(gone, "/a"));
        }
        assert!(sequences(&index, 0).is_empty());
        assert_eq!(format!("{index:?}").matches("sequence: 4").count(), 1);
    }

    #[test]
    fn insert_same_sequence_replaces_the_entry() {
        let mut index = ByName::new(|entry| entry.spiffe_path.as_bytes());
        index.insert(&entry(1, "/a"));
        index.insert(&entry(1, "/a"));
        assert_eq!(index.from(b"/a", 0).count(), 1);
    }
}
