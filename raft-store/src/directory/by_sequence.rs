//! Entries in insertion order, at little more than one pointer each. A tree takes four times as much.

use std::fmt;
use std::sync::Arc;

use crate::model::Entry;

/// Entries in a chunk at most. An insertion or removal moves the pointers of one chunk.
const CHUNK_MAX: usize = 256;

/// What a list keeps beside each pointer, so that a search need not read the entry.
pub(super) trait Tag: Copy {
    fn of(entry: &Entry) -> Self;
}

impl Tag for () {
    fn of(_: &Entry) -> Self {}
}

/// A sorted list of entries, in chunks.
#[derive(Default)]
pub(super) struct BySequence<T = ()> {
    chunks: Vec<Chunk<T>>,
    len: usize,
}

struct Chunk<T> {
    /// No entry of this chunk has a lower sequence, and all entries of earlier chunks do.
    floor: u64,
    /// Never empty.
    entries: Vec<(Arc<Entry>, T)>,
}

impl<T: Tag> BySequence<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds an entry, or replaces the one with its sequence.
    pub(super) fn insert(&mut self, entry: Arc<Entry>) {
        let (sequence, tag) = (entry.sequence, T::of(&entry));
        let entry = (entry, tag);
        let (index, at) = self.position(sequence);
        let Some(chunk) = self.chunks.get_mut(index).filter(|_| at < CHUNK_MAX) else {
            // Most lists never get a second chunk.
            self.chunks.reserve_exact(self.chunks.is_empty().into());
            let index = self.chunks.len().min(index + 1);
            self.chunks.insert(index, Chunk::new(vec![entry]));
            self.len += 1;
            return;
        };
        if let Some(same) = chunk
            .entries
            .get_mut(at)
            .filter(|(e, _)| e.sequence == sequence)
        {
            *same = entry;
            return;
        }
        chunk.floor = chunk.floor.min(sequence);
        chunk.entries.insert(at, entry);
        self.len += 1;
        if chunk.entries.len() > CHUNK_MAX {
            let upper = Chunk::new(chunk.entries.split_off(CHUNK_MAX / 2));
            chunk.entries.shrink_to_fit();
            self.chunks.insert(index + 1, upper);
        }
    }

    /// Removes the entry with this sequence, if there is one.
    pub(super) fn remove(&mut self, sequence: u64) {
        let (index, at) = self.position(sequence);
        let Some(Chunk { entries, .. }) = self.chunks.get_mut(index) else {
            return;
        };
        if entries.get(at).is_none_or(|(e, _)| e.sequence != sequence) {
            return;
        }
        entries.remove(at);
        self.len -= 1;
        if entries.is_empty() {
            self.chunks.remove(index);
        } else if entries.len() * 4 <= entries.capacity() {
            entries.shrink_to(entries.len() * 2);
        }
    }

    pub(super) fn first(&self) -> Option<&Arc<Entry>> {
        Some(&self.chunks.first()?.entries.first()?.0)
    }

    /// The entries from this sequence on.
    pub(super) fn from(&self, sequence: u64) -> impl Iterator<Item = &Arc<Entry>> + use<'_, T> {
        self.with_tags_from(sequence).map(|(entry, _)| entry)
    }

    /// The same with their tags.
    pub(super) fn with_tags_from(
        &self,
        sequence: u64,
    ) -> impl Iterator<Item = &(Arc<Entry>, T)> + use<'_, T> {
        let (index, at) = self.position(sequence);
        let mut chunks = self.chunks[index..].iter();
        let first = chunks.next().map_or(&[][..], |chunk| &chunk.entries[at..]);
        first.iter().chain(chunks.flat_map(|chunk| &chunk.entries))
    }

    /// The chunk, and the position in it, where an entry with this sequence is or belongs.
    fn position(&self, sequence: u64) -> (usize, usize) {
        let after = self.chunks.partition_point(|chunk| chunk.floor <= sequence);
        let Some(index) = after.checked_sub(1) else {
            return (0, 0);
        };
        let entries = &self.chunks[index].entries;
        // A search reads entries that are scattered in memory. New entries need none.
        match entries.last() {
            Some((last, _)) if last.sequence < sequence => (index, entries.len()),
            _ => (
                index,
                entries.partition_point(|(e, _)| e.sequence < sequence),
            ),
        }
    }

    /// Bytes of the list, without the entries.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let pointers: usize = self.chunks.iter().map(|c| c.entries.capacity()).sum();
        self.chunks.capacity() * size_of::<Chunk<T>>() + pointers * size_of::<(Arc<Entry>, T)>()
    }
}

impl<T> Chunk<T> {
    fn new(entries: Vec<(Arc<Entry>, T)>) -> Self {
        let floor = entries.first().map_or(0, |(first, _)| first.sequence);
        Self { floor, entries }
    }
}

impl<T: Tag> fmt::Debug for BySequence<T> {
    /// Equal lists have equal debug output, whatever their chunks.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.from(0)).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn insert_and_remove_in_any_order_match_a_sorted_set(
            runs in prop::collection::vec((any::<bool>(), 0..1_500u64, 1..600u64, 1..4usize), 1..16),
        ) {
            let (mut list, mut expected) = (BySequence::<()>::default(), BTreeSet::new());
            for (is_insert, first, length, step) in runs {
                for sequence in (first..first + length).step_by(step) {
                    if is_insert {
                        list.insert(Arc::new(Entry { sequence, ..Entry::default() }));
                        expected.insert(sequence);
                    } else {
                        list.remove(sequence);
                        expected.remove(&sequence);
                    }
                }
                prop_assert_eq!(list.len(), expected.len());
                for from in [0, first, first + length / 2, first + length, u64::MAX] {
                    let found = list.from(from).map(|entry| &entry.sequence);
                    prop_assert!(found.eq(expected.range(from..)), "from {}", from);
                }
                let mut sizes = list.chunks.iter().map(|chunk| chunk.entries.len());
                prop_assert!(sizes.all(|size| (1..=CHUNK_MAX).contains(&size)));
            }
        }
    }
}
