//! Lets a search skip the bundles that cannot have a value.
//!
//! Each full bundle has a Bloom filter of its string values. The filters are only in memory, so nothing on disk can
//! hide an event from a search. The writer adds the bundles that it fills, and a search those from before the start.
//!
//! A filter counts only while its file has the same [`Stamp`]. So a search reads a bundle again if somebody has
//! changed, replaced or deleted the file, whether that damaged or repaired it.
//!
//! A value is the bytes from `":"` to the next quote, whether that is escaped or not. The bundle and the wanted value
//! are cut in the same way, so escapes can only cause a needless read.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Mutex;

use chancery_base::{environment, lock};
use memchr::memmem::Finder;

use crate::SegmentName;

/// Size of a filter: 8 bytes for each event. With five distinct values in each event, a search reads one in 200
/// bundles without need.
const WORDS: usize = 256;
const POSITION_BITS: u32 = (WORDS * 64).ilog2();
const BITS_PER_VALUE: u32 = 4;
/// Most filters: 32 MiB for the latest 4 million events.
const BUNDLES_MAX: usize = 16_384;
/// A file can change twice within one tick of the file system's clock, which may last a second.
const SETTLED_AFTER_SECONDS: u64 = 2;

/// A segment, and the number of a bundle in it.
type Place = (SegmentName, u64);
type Filter = Box<[u64; WORDS]>;

/// The index of one log.
pub struct Index {
    filters: Mutex<BTreeMap<Place, (Stamp, Filter)>>,
    settled_after_seconds: u64,
}

/// Identifies one version of a file. A program can set the time of modification, but not that of the last change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    device: u64,
    inode: u64,
    length: u64,
    /// Seconds and nanoseconds.
    modified: (i64, i64),
    changed: (i64, i64),
}

/// The hash of a value.
#[derive(Clone, Copy)]
pub(crate) struct Key(u64);

impl Default for Index {
    fn default() -> Self {
        Self::settled_after(SETTLED_AFTER_SECONDS)
    }
}

impl Index {
    pub(crate) fn settled_after(seconds: u64) -> Self {
        Self {
            filters: Mutex::default(),
            settled_after_seconds: seconds,
        }
    }

    /// Whether the next change of the file will change its stamp. Only then may a reader add what it reads next.
    pub(crate) fn is_settled(&self, stamp: Stamp) -> bool {
        environment::now().abs_diff(stamp.changed.0) >= self.settled_after_seconds
    }

    /// Adds a bundle that takes no more events.
    pub(crate) fn add(&self, place: Place, stamp: Stamp, bundle: &[u8]) {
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
        filters.insert(place, (stamp, filter));
        if filters.len() > BUNDLES_MAX {
            filters.pop_first();
        }
    }

    fn has_room_for(&self, place: Place) -> bool {
        let filters = lock(&self.filters);
        filters.len() < BUNDLES_MAX || filters.keys().next() <= Some(&place)
    }

    /// Whether a bundle may have one of these values; `false` is certain. `None` if this version of it is unknown.
    pub(crate) fn may_have(&self, place: Place, stamp: Stamp, keys: &[Key]) -> Option<bool> {
        let filters = lock(&self.filters);
        let (_, filter) = filters.get(&place).filter(|(known, _)| *known == stamp)?;
        let has = |key: &Key| key.bits().all(|(word, bit)| filter[word] & bit != 0);
        Some(keys.iter().any(has))
    }

    /// Forgets this segment and all before it.
    pub(crate) fn forget_through(&self, last: SegmentName) {
        lock(&self.filters).retain(|(segment, _), _| *segment > last);
    }
}

impl Stamp {
    pub(crate) fn of(file: &Metadata) -> Self {
        Self {
            device: file.dev(),
            inode: file.ino(),
            length: file.len(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: (file.ctime(), file.ctime_nsec()),
        }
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
        let stamp = Stamp::of(&std::fs::metadata(".").unwrap());
        for number in (0..=last).chain([0]) {
            index.add((segment, number), stamp, br#"{"id":"a"}"#);
        }
        let has = |number| index.may_have((segment, number), stamp, &[Key::of("a")]);
        assert_eq!([has(0), has(1), has(last)], [None, Some(true), Some(true)]);
        index.forget_through(segment);
        assert_eq!(has(last), None);
    }

    #[test]
    fn is_settled_only_if_the_last_change_was_not_just_now() {
        let stamp = Stamp::of(&std::fs::metadata(".").unwrap());
        let is_settled = |seconds: i64| {
            let changed = (environment::now() + seconds, 0);
            Index::settled_after(600).is_settled(Stamp { changed, ..stamp })
        };
        assert_eq!([-3_600, 0, 3_600].map(is_settled), [true, false, true]);
    }
}
