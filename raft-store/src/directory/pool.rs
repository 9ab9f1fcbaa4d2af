//! One copy of each value that entries have in common.

use std::fmt;
use std::hash::{BuildHasher as _, Hash};

use hashbrown::hash_table::Entry as Slot;
use hashbrown::{DefaultHashBuilder, HashTable};

use crate::model::{Shareable, Shared};

/// The values of one type that entries use. A value is dropped with its last use.
#[derive(Default)]
pub(super) struct Pool<T> {
    values: HashTable<Pooled<T>>,
    hasher: DefaultHashBuilder,
}

struct Pooled<T> {
    value: Shared<T>,
    /// Lets the table grow without reading the values.
    hash: u32,
    /// Uses in the directory. The pointer's own count also includes the copies of readers.
    uses: u32,
}

impl<T: Shareable + Hash> Pool<T> {
    /// Counts a use of `value`, and replaces it with the pool's copy.
    pub(super) fn share(&mut self, value: &mut Shared<T>) {
        if **value == *T::EMPTY {
            return;
        }
        let hash = self.hash(value);
        let is_same = |other: &Pooled<T>| other.hash == hash && other.value == *value;
        match self.values.entry(wide(hash), is_same, |v| wide(v.hash)) {
            Slot::Occupied(mut slot) => {
                slot.get_mut().uses += 1;
                *value = slot.get().value.clone();
            }
            Slot::Vacant(slot) => {
                value.shrink();
                slot.insert(Pooled {
                    value: value.clone(),
                    hash,
                    uses: 1,
                });
            }
        }
    }

    /// Ends a use that [`Self::share`] counted.
    pub(super) fn release(&mut self, value: &Shared<T>) {
        let is_same = |other: &Pooled<T>| other.value == *value;
        if let Ok(mut slot) = self.values.find_entry(wide(self.hash(value)), is_same) {
            slot.get_mut().uses -= 1;
            if slot.get().uses == 0 {
                slot.remove();
            }
        }
    }

    fn hash(&self, value: &T) -> u32 {
        self.hasher.hash_one(value) as u32
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Bytes of the table, without the values.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.values.allocation_size()
    }
}

impl<T> fmt::Debug for Pool<T> {
    /// Equal states have equal debug output, whatever the order of the table.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} values", self.values.len())
    }
}

/// The hash for the table, which uses both the lowest and the highest bits.
fn wide(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
