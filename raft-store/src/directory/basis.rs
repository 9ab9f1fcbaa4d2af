//! What an answer depends on, so that it is cheap to check whether the answer is still valid.

use std::fmt;
use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::DefaultHashBuilder;

use crate::model::Selector;
use crate::view::Table;

/// Slots for names; a power of two. The answer for one agent depends on about a hundred names. With
/// this many slots, one change in a thousand invalidates it without need.
const SLOTS: usize = 1 << 17;

/// What entries are looked up by.
#[derive(Clone, Copy, Hash)]
pub(super) enum LookupKey<'a> {
    /// The record of the agent with this path.
    Agent(&'a str),
    /// Node aliases with a selector of this type and value.
    Aliases(&'a str, &'a str),
    /// Entries whose parent has this path.
    Children(&'a [u8]),
    /// The trust domains of the estate.
    Estate,
    /// The locked SPIFFE IDs.
    Locks,
    /// The SPIFFE IDs that are denied to delegates.
    Rights,
}

impl<'a> LookupKey<'a> {
    pub(super) fn aliases(selector: &'a Selector) -> Self {
        Self::Aliases(&selector.kind, &selector.value)
    }
}

/// Which names changed, and when.
///
/// A change stores its number in the slot of its name. Names that share a slot seem to change
/// together: an answer may be computed again without need, but is never kept wrongly.
pub(super) struct Changes {
    directory: u64,
    last: u64,
    slots: Box<[u64]>,
    /// The last change of each table, by its number.
    tables: Box<[u64]>,
    hasher: DefaultHashBuilder,
}

impl Default for Changes {
    fn default() -> Self {
        static DIRECTORIES: AtomicU64 = AtomicU64::new(0);
        Self {
            directory: DIRECTORIES.fetch_add(1, Ordering::Relaxed),
            last: 0,
            slots: vec![0; SLOTS].into(),
            tables: vec![0; 1 << u8::BITS].into(),
            hasher: DefaultHashBuilder::default(),
        }
    }
}

impl fmt::Debug for Changes {
    /// Equal states have equal debug output, whatever changes led to them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}

impl Changes {
    fn slot(&self, name: LookupKey<'_>) -> usize {
        // The remainder fits any integer type.
        self.hasher.hash_one(name) as usize % SLOTS
    }

    pub(super) fn note(&mut self, name: LookupKey<'_>) {
        self.last += 1;
        let slot = self.slot(name);
        if let Some(last) = self.slots.get_mut(slot) {
            *last = self.last;
        }
    }

    pub(super) fn note_table(&mut self, table: Table) {
        self.last += 1;
        self.tables[table as usize] = self.last;
    }

    pub(super) fn revision(&self, tables: &[Table]) -> Revision {
        let changes = tables.iter().map(|table| self.tables[*table as usize]);
        Revision {
            directory: self.directory,
            last_change: changes.max().unwrap_or(0),
        }
    }

    /// A basis without names, as of now.
    pub(super) fn basis(&self) -> Basis {
        Basis {
            directory: self.directory,
            as_of: self.last,
            slots: Vec::new(),
        }
    }

    /// Adds a name that the answer depends on.
    pub(super) fn add(&self, basis: &mut Basis, name: LookupKey<'_>) {
        basis.slots.push(self.slot(name) as u32);
    }

    pub(super) fn still_hold(&self, basis: &Basis) -> bool {
        let is_older = |slot: &u32| {
            let last = self.slots.get(*slot as usize);
            last.is_some_and(|last| *last <= basis.as_of)
        };
        self.directory == basis.directory && basis.slots.iter().all(is_older)
    }
}

/// The state of some tables; see [`Directory::revision`](super::Directory::revision).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision {
    directory: u64,
    last_change: u64,
}

/// What an answer depends on; see [`Directory::still_holds`](super::Directory::still_holds).
#[derive(Debug)]
pub struct Basis {
    /// When a new directory replaces this one, all answers are invalid.
    directory: u64,
    as_of: u64,
    slots: Vec<u32>,
}

impl Basis {
    /// Size in bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.slots.capacity() * size_of::<u32>()
    }
}
