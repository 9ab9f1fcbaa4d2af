//! Index of entries by one of their names: id, SPIFFE path or parent path.
//!
//! A million entries have three names each, so names are not stored here but read from the entries.
//! A name with a single entry takes two words.

// The order of the map is never visible: it is only used for lookups, and debug output is sorted.
// With many entries it finds a name several times faster than a tree, because names have long
// common prefixes.
#![allow(clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::collections::btree_map;
use std::fmt;
use std::hash::BuildHasher as _;
use std::iter;
use std::sync::Arc;

use hashbrown::hash_table::Entry as Slot;
use hashbrown::{DefaultHashBuilder, HashTable};

use crate::model::Entry;

/// An index of entries.
pub(super) struct ByName {
    name: fn(&Entry) -> &str,
    names: HashTable<SameName>,
    /// Randomly seeded, and several times faster than the standard library's.
    hasher: DefaultHashBuilder,
}

/// Entries that share a name; at least one. The name's hash lets the table grow without reading the
/// entries. It is in each variant, where it shares a word with the tag.
#[expect(
    clippy::box_collection,
    reason = "the map is wider than an entry, and rare"
)]
enum SameName {
    One(u32, Arc<Entry>),
    /// By sequence.
    More(u32, Box<BTreeMap<u64, Arc<Entry>>>),
}

const _: () = assert!(size_of::<SameName>() <= 16);

impl SameName {
    fn hash(&self) -> u32 {
        let (Self::One(hash, _) | Self::More(hash, _)) = self;
        *hash
    }

    fn first(&self) -> Option<&Arc<Entry>> {
        match self {
            Self::One(_, entry) => Some(entry),
            Self::More(_, entries) => entries.values().next(),
        }
    }

    fn from(&self, sequence: u64) -> InOrder<'_> {
        match self {
            Self::One(_, entry) if entry.sequence >= sequence => InOrder::One(iter::once(entry)),
            Self::One(..) => InOrder::None,
            Self::More(_, entries) => InOrder::More(entries.range(sequence..)),
        }
    }
}

/// Entries that share a name, in insertion order.
enum InOrder<'a> {
    None,
    One(iter::Once<&'a Arc<Entry>>),
    More(btree_map::Range<'a, u64, Arc<Entry>>),
}

impl<'a> Iterator for InOrder<'a> {
    type Item = &'a Arc<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::None => None,
            Self::One(one) => one.next(),
            Self::More(entries) => entries.next().map(|(_, entry)| entry),
        }
    }
}

impl fmt::Debug for ByName {
    /// In the order of the names: equal states have equal debug output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.names.iter().map(|named| {
            let name = named.first().map(|entry| (self.name)(entry));
            (name, named.from(0).collect::<Vec<_>>())
        });
        names.collect::<BTreeMap<_, _>>().fmt(f)
    }
}

impl ByName {
    /// An empty index by the name that `name` returns.
    pub(super) fn new(name: fn(&Entry) -> &str) -> Self {
        Self {
            name,
            names: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
        }
    }

    pub(super) fn insert(&mut self, entry: &Arc<Entry>) {
        let name = (self.name)(entry);
        let hash = self.hash(name);
        let is_called = is_called(self.name, name, hash);
        match self
            .names
            .entry(wide(hash), is_called, |other| wide(other.hash()))
        {
            Slot::Vacant(place) => {
                place.insert(SameName::One(hash, Arc::clone(entry)));
            }
            Slot::Occupied(mut place) => match place.get_mut() {
                SameName::More(_, entries) => {
                    entries.insert(entry.sequence, Arc::clone(entry));
                }
                one @ SameName::One(..) => {
                    let mut both: BTreeMap<_, _> = one
                        .from(0)
                        .map(|other| (other.sequence, Arc::clone(other)))
                        .collect();
                    both.insert(entry.sequence, Arc::clone(entry));
                    *one = SameName::More(hash, Box::new(both));
                }
            },
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        let name = (self.name)(entry);
        let hash = self.hash(name);
        let is_called = is_called(self.name, name, hash);
        let Ok(mut place) = self.names.find_entry(wide(hash), is_called) else {
            return;
        };
        let is_empty = match place.get_mut() {
            SameName::One(_, other) => other.sequence == entry.sequence,
            SameName::More(_, entries) => {
                entries.remove(&entry.sequence);
                entries.is_empty()
            }
        };
        if is_empty {
            place.remove();
        }
    }

    /// Entries with this name from this insertion sequence on, in insertion order.
    pub(super) fn from(
        &self,
        name: &str,
        sequence: u64,
    ) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let hash = self.hash(name);
        let found = self
            .names
            .find(wide(hash), is_called(self.name, name, hash));
        found
            .into_iter()
            .flat_map(move |named| named.from(sequence))
    }

    #[allow(clippy::cast_possible_truncation, reason = "any 32 bits will do")]
    fn hash(&self, name: &str) -> u32 {
        self.hasher.hash_one(name) as u32
    }
}

/// The hash for the table, which uses both the lowest and the highest bits.
fn wide(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

/// Returns a test for the entries of this name.
fn is_called(name_of: fn(&Entry) -> &str, name: &str, hash: u32) -> impl Fn(&SameName) -> bool {
    move |other| other.hash() == hash && other.first().is_some_and(|entry| name_of(entry) == name)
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
        let mut index = ByName::new(|entry| &entry.spiffe_path);
        let sequences = |index: &ByName, first| {
            let found = index.from("/a", first);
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
        let mut index = ByName::new(|entry| &entry.spiffe_path);
        index.insert(&entry(1, "/a"));
        index.insert(&entry(1, "/a"));
        assert_eq!(index.from("/a", 0).count(), 1);
    }
}
