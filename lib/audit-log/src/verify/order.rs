//! Names the events of a segment that are changed, removed or out of order.
//!
//! Each event has its index, and the tiles of level 0 have its hash. Neither is trusted: they only
//! explain why a root hash differs.

use std::io;
use std::ops::Range;

use crate::layout::{SegmentDir, read_small};
use crate::merkle::{Hash, WIDTH};

/// Most findings of each kind.
const FINDINGS_MAX: usize = 10;

pub(super) struct Order<'a> {
    dir: &'a SegmentDir,
    /// Size of the checkpoint, which names the last tile.
    signed: u64,
    /// The two tiles that were read last.
    tiles: [Option<(u64, Vec<u8>)>; 2],
    /// Index of the event that should come next.
    next: u64,
    missing: Vec<Range<u64>>,
    misplaced: Vec<String>,
    /// Events that differ from their stored hash.
    pub(super) changed: Vec<u64>,
}

impl<'a> Order<'a> {
    pub(super) fn new(dir: &'a SegmentDir, signed: u64) -> Self {
        Self {
            dir,
            signed,
            tiles: [None, None],
            next: 0,
            missing: Vec::new(),
            misplaced: Vec::new(),
            changed: Vec::new(),
        }
    }

    /// Takes the event at `position`, which says that it has `index`.
    pub(super) fn event(
        &mut self,
        position: u64,
        index: Option<u64>,
        hash: &Hash,
    ) -> io::Result<()> {
        // An attacker who removed an event may have computed the tiles again.
        let is_stored = match index {
            Some(index) => {
                self.stored(index)?.is_none_or(|stored| stored == *hash)
                    || self.stored(position)? == Some(*hash)
            }
            None => false,
        };
        match index.filter(|_| is_stored) {
            None => {
                push(&mut self.changed, self.next);
                self.next = self.next.saturating_add(1);
            }
            Some(index) if index >= self.next => {
                if index > self.next {
                    push(&mut self.missing, self.next..index);
                }
                self.next = index.saturating_add(1);
            }
            Some(index) => {
                let found = self.missing.iter().position(|range| range.contains(&index));
                let how = match found.map(|at| self.missing.remove(at)) {
                    Some(range) => {
                        let rest = [range.start..index, index + 1..range.end].into_iter();
                        self.missing.extend(rest.filter(|range| !range.is_empty()));
                        "is out of order"
                    }
                    None => "is repeated",
                };
                let after = self.next - 1;
                let finding = format!("event {index} {how}: it comes after event {after}");
                push(&mut self.misplaced, finding);
            }
        }
        Ok(())
    }

    /// Events that are removed or out of order, in a segment that should have `size` events.
    pub(super) fn findings(&self, size: u64) -> Vec<String> {
        let end = Some(self.next..size).filter(|range| !range.is_empty());
        let removed = self.missing.iter().cloned().chain(end).map(|range| {
            let (first, last) = (range.start, range.end - 1);
            match first == last {
                true => format!("event {first} was removed"),
                false => format!("events {first} to {last} were removed"),
            }
        });
        removed.chain(self.misplaced.iter().cloned()).collect()
    }

    /// The stored hash of an event that the checkpoint covers.
    fn stored(&mut self, index: u64) -> io::Result<Option<Hash>> {
        if index >= self.signed {
            return Ok(None);
        }
        let number = index / WIDTH;
        let slot = &mut self.tiles[(number % 2) as usize];
        let bytes = match slot {
            Some((read, bytes)) if *read == number => bytes,
            _ => {
                let width = (self.signed - number * WIDTH).min(WIDTH);
                let bytes = read_small(&self.dir.hashes_path(0, number, width))?;
                &slot.insert((number, bytes.unwrap_or_default())).1
            }
        };
        Ok(bytes.as_chunks().0.get((index % WIDTH) as usize).copied())
    }
}

fn push<T>(findings: &mut Vec<T>, finding: T) {
    if findings.len() < FINDINGS_MAX {
        findings.push(finding);
    }
}
