//! The Merkle tree of a segment (RFC 6962 §2.1), in tiles of 256 hashes.

use aws_lc_rs::digest::{Context, SHA256};

/// Hashes in a full tile, and events in a full bundle.
pub(crate) const WIDTH: u64 = 256;

pub(crate) type Hash = [u8; 32];

/// SHA-256 of the parts, one after the other.
pub(crate) fn sha256(parts: &[&[u8]]) -> Hash {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut hash = Hash::default();
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

pub(crate) fn leaf_hash(event: &[u8]) -> Hash {
    sha256(&[&[0], event])
}

pub(crate) fn node_hash(left: &Hash, right: &Hash) -> Hash {
    sha256(&[&[1], left, right])
}

/// A hash on level 0 is that of an event. A hash on a higher level is the root of a full tile below.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tile {
    pub(crate) level: usize,
    pub(crate) number: u64,
    pub(crate) hashes: Vec<Hash>,
}

/// The right edge of a tree: all that is needed to extend it and to compute its root.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    size: u64,
    /// The hashes after the last full tile of each level.
    levels: Vec<Vec<Hash>>,
}

impl Tree {
    /// Number of events.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Adds the hash of an event. Returns the tiles that it completes.
    pub(crate) fn push(&mut self, mut hash: Hash) -> Vec<Tile> {
        self.size += 1;
        let mut full = Vec::new();
        loop {
            let level = full.len();
            if self.levels.len() == level {
                self.levels.push(Vec::new());
            }
            self.levels[level].push(hash);
            if (self.levels[level].len() as u64) < WIDTH {
                return full;
            }
            let hashes = std::mem::take(&mut self.levels[level]);
            hash = perfect_root(&hashes);
            full.push(Tile {
                level,
                number: self.full_tiles(level) - 1,
                hashes,
            });
        }
    }

    pub(crate) fn root(&self) -> Hash {
        let mut root: Option<Hash> = None;
        for mut hashes in self.levels.iter().map(Vec::as_slice) {
            // Each set bit of the length is a perfect subtree; the smallest is on the right.
            while !hashes.is_empty() {
                let (rest, subtree) =
                    hashes.split_at(hashes.len() - (1 << hashes.len().trailing_zeros()));
                let left = perfect_root(subtree);
                root = Some(root.map_or(left, |right| node_hash(&left, &right)));
                hashes = rest;
            }
        }
        root.unwrap_or_else(|| sha256(&[]))
    }

    /// The last tile of each level, unless it is full.
    pub(crate) fn partial_tiles(&self) -> Vec<Tile> {
        let levels = self.levels.iter().enumerate();
        let partial = levels.filter(|(_, hashes)| !hashes.is_empty());
        let tile = |(level, hashes): (usize, &Vec<Hash>)| Tile {
            level,
            number: self.full_tiles(level),
            hashes: hashes.clone(),
        };
        partial.map(tile).collect()
    }

    fn full_tiles(&self, level: usize) -> u64 {
        (0..=level).fold(self.size, |count, _| count / WIDTH)
    }
}

/// Root over hashes whose number is a power of two.
fn perfect_root(hashes: &[Hash]) -> Hash {
    if let [only] = hashes {
        return *only;
    }
    let (left, right) = hashes.split_at(hashes.len() / 2);
    node_hash(&perfect_root(left), &perfect_root(right))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The definition of RFC 6962 §2.1.
    fn defined_root(leaves: &[Hash]) -> Hash {
        match leaves {
            [] => sha256(&[]),
            [only] => *only,
            _ => {
                let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
                node_hash(&defined_root(left), &defined_root(right))
            }
        }
    }

    #[test]
    fn root_at_the_edges_of_tiles_equals_the_definition() {
        let leaves: Vec<_> = (0..65_794u32)
            .map(|n| leaf_hash(&n.to_be_bytes()))
            .collect();
        let (mut tree, mut full) = (Tree::default(), Vec::new());
        for (size, leaf) in leaves.iter().enumerate() {
            if size < 20 || [255, 256, 257, 513, 65_536, 65_793].contains(&size) {
                assert_eq!(tree.root(), defined_root(&leaves[..size]), "{size}");
            }
            full.extend(tree.push(*leaf).iter().map(|t| (t.level, t.number)));
        }
        assert_eq!(full[254..], [(0, 254), (0, 255), (1, 0), (0, 256)]);
        let partial = tree.partial_tiles().into_iter();
        let partial: Vec<_> = partial
            .map(|t| (t.level, t.number, t.hashes.len()))
            .collect();
        assert_eq!(partial, [(0, 257, 2), (1, 1, 1), (2, 0, 1)]);
    }

    #[test]
    fn leaf_hash_of_nothing_is_that_of_certificate_transparency() {
        assert_eq!(
            hex::encode(leaf_hash(b"")),
            "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d"
        );
    }
}
