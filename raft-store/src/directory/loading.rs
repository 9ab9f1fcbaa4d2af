//! Builds a directory from a whole state, in which each row occurs once.

use std::sync::Arc;

use super::Directory;
use crate::model::Entry;
use crate::store::StoreError;
use crate::view::{Table, decode};

/// A row; an entry is decoded already, because most rows are entries.
pub(crate) enum LoadedRow {
    Entry(Entry),
    /// Key and value.
    Other(Vec<u8>, Vec<u8>),
}

impl LoadedRow {
    pub(crate) fn of(key: &[u8], value: &[u8]) -> Result<Self, StoreError> {
        match Table::of(key) {
            Some((Table::Entries, _)) => decode(Table::Entries, value).map(Self::Entry),
            _ => Ok(Self::Other(key.to_vec(), value.to_vec())),
        }
    }
}

/// A directory that is being built.
#[derive(Default)]
pub(crate) struct DirectoryBuilder {
    directory: Directory,
    /// Entries arrive by id. Sorting them once by sequence is cheaper than inserting each in its
    /// place.
    entries: Vec<(u64, Arc<Entry>)>,
}

impl DirectoryBuilder {
    pub(crate) fn take_in(&mut self, row: LoadedRow) -> Result<(), StoreError> {
        match row {
            LoadedRow::Entry(entry) => {
                let entry = self.directory.entries.begin_insert(entry);
                self.entries.push((entry.sequence, entry));
                Ok(())
            }
            LoadedRow::Other(key, value) => self.directory.absorb_row(&key, Some(&value)),
        }
    }

    pub(crate) fn finish(mut self) -> Directory {
        self.entries.sort_unstable_by_key(|(sequence, _)| *sequence);
        for (_, entry) in self.entries {
            // The departments were added while there were no entries to count.
            self.directory.departments.add_entry(&entry);
            self.directory.hosts.automatic_entries += usize::from(entry.is_automatic());
            self.directory.entries.finish_insert(entry);
        }
        self.directory
    }
}
