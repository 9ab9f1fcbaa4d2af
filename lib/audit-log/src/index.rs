//! Lets a search skip the bundles that cannot have a value.
//!
//! Each full bundle has a Bloom filter of its string values. The filters are only in memory, so nothing on disk can
//! hide an event from a search. The writer adds the bundles that it fills, and a search those from before the start.
//!
//! A value is the bytes from `":"` to the next quote, whether that is escaped or not. The bundle and the wanted value
//! are cut in the same way, so escapes can only cause a needless read.

use std::collections::BTreeMap;
use std::sync::Mutex;

use chancery_base::lock;
use memchr::memmem::Finder;

use crate::SegmentName;

/// Size of a filter: 8 bytes for each event. With five distinct values in each event, a search reads one in 200
/// bundles without need.
const WORDS: usize = 256;
const POSITION_BITS: u32 = (WORDS * 64).ilog2();
const BITS_PER_VALUE: u32 = 4;
/// Most filters: 32 MiB for the latest 4 million events.
const BUNDLES_MAX: usize = 16_384;

/// A segment, and the number of a bundle in it.
type Place = (SegmentName, u64);

/// The index of one log.
#[derive(Default)]
pub struct Index {
    filters: Mutex<BTreeMap<Place, Box<[u64; WORDS]>>>,
}

/// The hash of a value.
#[derive(Clone, Copy)]
pub(crate) struct Key(u64);

impl Index {
    /// Adds a bundle that takes no more events.
    pub(crate) fn add(&self, place: Place, bundle: &[u8]) {
        if !self.has_room_for(place) {
            return;
        }
        let mut filter = Box::new([0; WORDS]);
        let start = Finder::new("\":\"");
        let mut rest = bundle;
        while let Some(at) = start.find(rest) {
            // The last quote may begin the next occurrence.
            rest = &rest[at + 2..];
            for (word, bit) in Key::until_quote(&rest[1..]).bits() {
                filter[word] |= bit;
            }
        }
        let mut filters = lock(&self.filters);
        filters.insert(place, filter);
        if filters.len() > BUNDLES_MAX {
            filters.pop_first();
        }
    }

    fn has_room_for(&self, place: Place) -> bool {
        let filters = lock(&self.filters);
        filters.len() < BUNDLES_MAX || filters.keys().next() <= Some(&place)
    }

    /// Whether a bundle may have one of these values; `false` is certain. `None` if the bundle is unknown.
    pub(crate) fn may_have(&self, place: Place, keys: &[Key]) -> Option<bool> {
        let filters = lock(&self.filters);
        let filter = filters.get(&place)?;
        let has = |key: &Key| key.bits().all(|(word, bit)| filter[word] & bit != 0);
        Some(keys.iter().any(has))
    }

    /// Forgets this segment and all before it.
    pub(crate) fn forget_through(&self, last: SegmentName) {
        lock(&self.filters).retain(|(segment, _), _| *segment > last);
    }
}

impl Key {
    pub(crate) fn of(value: &str) -> Self {
        let quoted = serde_json::Value::from(value).to_string();
        Self::until_quote(&quoted.as_bytes()[1..])
    }

    /// The hash need not resist attacks: a collision only costs a read.
    fn until_quote(text: &[u8]) -> Self {
        let value = &text[..memchr::memchr(b'"', text).unwrap_or(text.len())];
        let mix = |hash: u64, word: u64| {
            let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
            product as u64 ^ (product >> 64) as u64
        };
        let (words, rest) = value.as_chunks::<8>();
        let last = rest
            .iter()
            .fold(1, |word, byte| (word << 8) | u64::from(*byte));
        let hash = words
            .iter()
            .fold(1, |hash, word| mix(hash, u64::from_le_bytes(*word)));
        Self(mix(mix(hash, last), 0))
    }

    /// Its bits in a filter, each as the number of a word and a mask.
    fn bits(self) -> impl Iterator<Item = (usize, u64)> {
        (0..BITS_PER_VALUE).map(move |number| {
            let position = (self.0 >> (number * POSITION_BITS)) as usize % (WORDS * 64);
            (position / 64, 1 << (position % 64))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn add_to_a_full_index_keeps_the_latest_bundles() {
        let segment = SegmentName::parse("20260101T000000.000Z").unwrap();
        let (index, last) = (Index::default(), BUNDLES_MAX as u64);
        for number in (0..=last).chain([0]) {
            index.add((segment, number), br#"{"id":"a"}"#);
        }
        let has = |number| index.may_have((segment, number), &[Key::of("a")]);
        assert_eq!([has(0), has(1), has(last)], [None, Some(true), Some(true)]);
        index.forget_through(segment);
        assert_eq!(has(last), None);
    }
}
