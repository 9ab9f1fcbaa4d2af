//! The tables in a column of a store on which no state machine runs.

use super::{View, Writes, prefix_end};
use crate::store::{Batch, Column, Durability, Row, Store, StoreError};

/// A state that is read from the store alone, without a directory in memory.
#[derive(Clone, Copy)]
pub(crate) struct StoredState<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) column: Column,
}

impl StoredState<'_> {
    /// Stores the rows in one batch, which is not synced.
    pub(crate) fn write(&self, writes: Writes) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        for (key, value) in writes {
            match value {
                Some(value) => batch.put(self.column, key, value),
                None => batch.delete(self.column, key),
            }
        }
        self.store.write(batch, Durability::Buffered)
    }
}

impl View for StoredState<'_> {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.get(self.column, key)
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        self.store
            .scan(self.column, prefix, prefix_end(prefix).as_deref(), limit)
    }
}
