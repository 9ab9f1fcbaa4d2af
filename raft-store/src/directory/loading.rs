//! Builds a directory from a whole state, in which each row occurs once.

use std::sync::Arc;

use super::{Directory, entry_of};
use crate::model::Entry;
use crate::store::StoreError;
use crate::view::Table;

/// A row; an entry is decoded already, because most rows are entries.
pub(crate) enum LoadedRow {
    Entry(Arc<Entry>),
    /// Key and value.
    Other(Vec<u8>, Vec<u8>),
}

impl LoadedRow {
    pub(crate) fn of(key: Vec<u8>, value: Vec<u8>) -> Result<Self, StoreError> {
        match Table::of(&key) {
            Some((Table::Entries, _)) => entry_of(&value).map(Self::Entry),
            _ => Ok(Self::Other(key, value)),
        }
    }
}

/// A directory that is being built.
#[derive(Default)]
pub(crate) struct DirectoryBuilder {
    directory: Directory,
    /// Entries arrive by id. Sorting them once by sequence is cheaper than inserting each in its
    /// place.
    entries: Vec<Arc<Entry>>,
}

impl DirectoryBuilder {
    pub(crate) fn take_in(&mut self, row: LoadedRow) -> Result<(), StoreError> {
        match row {
            LoadedRow::Entry(entry) => {
                self.directory.entries.index(&entry);
                self.entries.push(entry);
                Ok(())
            }
            LoadedRow::Other(key, value) => self.directory.absorb_row(&key, Some(&value)),
        }
    }

    pub(crate) fn finish(mut self) -> Directory {
        let entries = self.entries.into_iter();
        self.directory.entries.by_sequence = entries.map(|e| (e.sequence, e)).collect();
        // The departments were added while there were no entries to count.
        for entry in self.directory.entries.by_sequence.values() {
            self.directory.departments.add_entry(entry);
        }
        self.directory
    }
}
