//! Finds the entries below a path without reading the others.
//!
//! Entries are scattered in memory, so reading all of them is slow, and writes wait for it. An ordered index would
//! slow down every insertion and every start. Instead, the list of all entries has eight bytes of hashes beside each
//! pointer, and a search reads an entry only if its hashes fit.

use super::by_sequence::Tag;
use crate::model::Entry;

/// A path has a hash of its first segment, one of its first two, and one of its first three.
const LEVELS: usize = 3;
const HASH_BITS: usize = 10;
const WORDS: usize = (1 << HASH_BITS) / 64;

/// The hashes of an entry's paths.
#[derive(Clone, Copy, Default)]
pub(super) struct PathHashes {
    pub(super) id: u32,
    pub(super) parent: u32,
}

impl Tag for PathHashes {
    fn of(entry: &Entry) -> Self {
        Self {
            id: hashes(entry.spiffe_path.as_bytes()),
            parent: hashes(entry.parent_path.as_bytes()),
        }
    }
}

/// Some prefixes: for each level, one bit for each possible hash.
pub(super) struct Prefixes([[u64; WORDS]; LEVELS]);

impl Prefixes {
    pub(super) fn new(prefixes: &[&str]) -> Self {
        let mut levels = [[0; WORDS]; LEVELS];
        for prefix in prefixes {
            // Every path is within the empty prefix.
            if prefix.is_empty() {
                levels[0].fill(u64::MAX);
            }
            let slashes = prefix.bytes().skip(1).filter(|byte| *byte == b'/');
            let level = slashes.count().min(LEVELS - 1);
            let hash = at_level(hashes(prefix.as_bytes()), level);
            levels[level][hash / 64] |= 1 << (hash % 64);
        }
        Self(levels)
    }

    /// Whether a path with these hashes may be within one of them; `false` is certain.
    pub(super) fn may_cover(&self, hashes: u32) -> bool {
        let has = |level: usize| {
            let hash = at_level(hashes, level);
            (self.0[level][hash / 64] >> (hash % 64)) & 1 == 1
        };
        has(0) || has(1) || has(2)
    }
}

/// The hashes of all levels, by FNV-1a. If the path has fewer segments than a level, that has the hash of the whole path.
fn hashes(path: &[u8]) -> u32 {
    let (mut packed, mut hash, mut at) = (0, 0x811c_9dc5_u32, 0);
    for level in 0..LEVELS {
        let start = at;
        while at < path.len() && (at == start || path[at] != b'/') {
            hash = (hash ^ u32::from(path[at])).wrapping_mul(0x0100_0193);
            at += 1;
        }
        // The multiplication moves the last bytes into the high bits.
        packed |= (hash.wrapping_mul(0x9e37_79b1) >> (32 - HASH_BITS)) << (level * HASH_BITS);
    }
    packed
}

fn at_level(hashes: u32, level: usize) -> usize {
    (hashes >> (level * HASH_BITS)) as usize % (1 << HASH_BITS)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_identity::swarm::is_within;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use prost::Message as _;

    use super::super::authorization::tests::with_entries;
    use super::*;
    use crate::model::Department;
    use crate::view::Table;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn may_cover_path_within_a_prefix_is_true(prefix in "[/ab]{0,9}", rest in "(/[/ab]{0,6})?") {
            let path = format!("{prefix}{rest}");
            prop_assert!(is_within(&path, &prefix));
            prop_assert!(Prefixes::new(&["/other", &prefix]).may_cover(hashes(path.as_bytes())));
        }
    }

    #[test]
    fn new_department_reads_few_other_entries_and_counts_its_own() {
        let fleet = (0..5_000).map(|n| (format!("/spire/agent/{n}"), format!("/ns/team-{n}/web")));
        let own = [("/a", "/ns/pay/web"), ("/ns/pay/host", "/outside")];
        let mut directory = with_entries(fleet.chain(own.map(|(a, b)| (a.into(), b.into()))));
        let read = directory.entries.with_id_or_parent_in("/ns/pay").count();
        assert!((2..20).contains(&read), "{read}");
        let read = directory
            .candidates_within(&["/ns/pay", "/shop"], 0)
            .count();
        assert!((1..20).contains(&read), "{read}");

        let pay = Department {
            name: "pay".into(),
            prefix: "/ns/pay".into(),
            ..Department::default()
        };
        let key = Table::Departments.key(b"pay");
        directory
            .absorb_row(&key, Some(&pay.encode_to_vec()))
            .unwrap();
        assert_eq!(directory.departments().entry_count("/ns/pay"), Some(1));
        assert!(directory.guarded(&pay).unwrap().keys().eq(["5002"]));
        assert_eq!(directory.entries_of_department(&pay).count(), 1);
        assert!(directory.entry_within("/ns/pay").is_some());
        assert!(directory.entry_within("/ns/pa").is_none());
    }
}
