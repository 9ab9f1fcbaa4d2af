//! Finds the entries of a SPIFFE ID, also among those that the command and its batch have written.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Lookup, Table, Txn, decode};
use crate::feed::ChangeKind;
use crate::model::Entry;
use crate::store::StoreError;

/// Lookups of one command that pass over all written rows. Further ones use an index, which costs about as much as these.
const SCANS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct WrittenEntries {
    scans: usize,
    index: Option<Index>,
}

#[derive(Default)]
struct Index {
    /// By SPIFFE path, then by id.
    entries: BTreeMap<String, BTreeMap<String, Arc<Entry>>>,
    /// Number of the command's changes that it includes.
    changes: usize,
}

/// Entries by their SPIFFE ID.
impl Txn<'_> {
    /// The entries with this SPIFFE path, in no particular order.
    pub fn entries_named(&self, path: &str) -> Result<Vec<Arc<Entry>>, StoreError> {
        let Some(mut named) = self.base.entries_named(path) else {
            let all = self.records::<Entry>(Table::Entries, &[], usize::MAX / 4)?;
            let named = all.into_iter().filter(|entry| entry.spiffe_path == path);
            return Ok(named.map(Arc::new).collect());
        };
        named.retain(|entry| {
            let key = Table::Entries.key(entry.id.as_bytes());
            !self.own.contains_key(&key) && !self.batch.contains_key(&key)
        });
        named.extend(self.written_named(path, |_| true)?);
        Ok(named)
    }

    /// Those that [name hosts](Entry::names_hosts). If the ID has none, this reads no stored entry.
    pub(crate) fn host_names(&self, path: &str) -> Result<Vec<Arc<Entry>>, StoreError> {
        if self.base.is_absent(Lookup::HostNames(path)) {
            return self.written_named(path, Entry::names_hosts);
        }
        let mut named = self.entries_named(path)?;
        named.retain(|entry| entry.names_hosts());
        Ok(named)
    }

    fn written_named(
        &self,
        path: &str,
        is_wanted: fn(&Entry) -> bool,
    ) -> Result<Vec<Arc<Entry>>, StoreError> {
        let written = &mut *self.written_entries.borrow_mut();
        if written.scans < SCANS_MAX {
            written.scans += 1;
            let finder = memchr::memmem::Finder::new(path);
            let mut found = self.decode_written(|row| finder.find(row).is_some())?;
            found.retain(|entry| entry.spiffe_path == path && is_wanted(entry));
            return Ok(found.into_iter().map(Arc::new).collect());
        }
        let mut index = match written.index.take() {
            Some(index) => index,
            None => Index::of(self)?,
        };
        index.follow(self)?;
        let named = written.index.insert(index).entries.get(path).into_iter();
        let named = named.flat_map(BTreeMap::values);
        Ok(named.filter(|entry| is_wanted(entry)).cloned().collect())
    }

    fn decode_written(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Vec<Entry>, StoreError> {
        let rows = self.written(Table::Entries).into_values().flatten();
        rows.filter(|row| is_wanted(row))
            .map(|row| decode(Table::Entries, row))
            .collect()
    }
}

impl Index {
    fn of(txn: &Txn<'_>) -> Result<Self, StoreError> {
        let mut index = Self {
            changes: txn.changes.len(),
            ..Self::default()
        };
        for entry in txn.decode_written(|_| true)? {
            index.insert(entry);
        }
        Ok(index)
    }

    /// Takes over the command's new changes.
    fn follow(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        for change in txn.changes_after(self.changes) {
            let (before, now) = match &change.kind {
                ChangeKind::EntrySet { id, before } => (before.as_ref(), txn.entry(id)?),
                ChangeKind::EntryRemoved(before) => (Some(before), None),
                _ => continue,
            };
            if let Some(before) = before
                && let Some(named) = self.entries.get_mut(before.spiffe_path.as_str())
            {
                named.remove(before.id.as_str());
            }
            if let Some(now) = now {
                self.insert(now);
            }
        }
        self.changes = txn.changes.len();
        Ok(())
    }

    fn insert(&mut self, entry: Entry) {
        let named = self.entries.entry(entry.spiffe_path.to_string());
        named
            .or_default()
            .insert(entry.id.to_string(), Arc::new(entry));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::Directory;
    use crate::directory::SERVER_PATH;
    use crate::store::Row;
    use crate::view::{Similarity, View, Writes};

    const PATHS: [&str; 3] = ["/a", "/a/b", "/c"];

    /// With the number of calls of `entries_named`.
    #[derive(Default)]
    struct Stored(Directory, Cell<usize>);

    impl View for Stored {
        fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            let Some((Table::Entries, id)) = Table::of(key) else {
                return Ok(None);
            };
            let entry = self.0.entry(str::from_utf8(id).unwrap());
            Ok(entry.map(|entry| entry.encode_to_vec()))
        }

        fn rows(&self, _: &[u8], _: usize) -> Result<Vec<Row>, StoreError> {
            Ok(Vec::new())
        }

        fn is_absent(&self, rows: Lookup<'_>) -> bool {
            self.0.is_absent(rows)
        }

        fn entries_named(&self, path: &str) -> Option<Vec<Arc<Entry>>> {
            self.1.update(|calls| calls + 1);
            Some(self.0.entries_named(path).cloned().collect())
        }
    }

    /// The number of an entry, and its path and whether it is a node alias. `None` deletes it.
    type Write = (u64, Option<(usize, bool)>);

    fn writes() -> impl Strategy<Value = Vec<Write>> {
        let values = prop::option::of((0..PATHS.len(), any::<bool>()));
        prop::collection::vec((1..6_u64, values), 0..6)
    }

    fn write(txn: &mut Txn<'_>, writes: &[Write]) {
        for (number, values) in writes {
            let new = values.map(|(path, is_alias)| Entry {
                id: number.to_string().into(),
                sequence: *number,
                spiffe_path: PATHS[path].into(),
                parent_path: if is_alias { SERVER_PATH } else { "/a" }.into(),
                ..Entry::default()
            });
            match (txn.entry(&number.to_string()).unwrap(), new) {
                (Some(old), Some(new)) => txn.replace_entry(&old, &new),
                (Some(old), None) => txn.remove_entry(&old),
                (None, Some(new)) => txn.insert_entry(&new, &Similarity::of(&new)),
                (None, None) => {}
            }
        }
    }

    fn rows(stored: &Stored, writes: &[Write]) -> Writes {
        let none = Writes::new();
        let mut txn = Txn::new(stored, &none, 1, 0);
        write(&mut txn, writes);
        txn.finish().0
    }

    proptest! {
        #[test]
        fn entries_named_after_any_writes_equals_a_read_of_each_entry(
            earlier in writes(),
            of_batch in writes(),
            steps in prop::collection::vec((writes(), prop::bool::weighted(0.1)), 0..12),
        ) {
            let mut stored = Stored::default();
            let earlier = rows(&stored, &earlier);
            stored.0.absorb(&earlier).unwrap();
            let batch = rows(&stored, &of_batch);
            let mut txn = Txn::new(&stored, &batch, 2, 0);
            let sorted = |mut entries: Vec<Arc<Entry>>| {
                entries.sort_by_key(|entry| entry.sequence);
                entries
            };
            for (writes, rolls_back) in steps {
                if rolls_back {
                    txn.roll_back();
                }
                write(&mut txn, &writes);
                for path in PATHS {
                    let all = (1..6).filter_map(|id| txn.entry(&id.to_string()).unwrap());
                    let mut expected = Vec::from_iter(all.map(Arc::new));
                    expected.retain(|entry| entry.spiffe_path == path);
                    prop_assert_eq!(&sorted(txn.entries_named(path).unwrap()), &expected);
                    expected.retain(|entry| entry.names_hosts());
                    prop_assert_eq!(sorted(txn.host_names(path).unwrap()), expected);
                }
            }
        }
    }

    #[test]
    fn host_names_of_a_workloads_id_reads_no_stored_entry() {
        let (mut stored, none) = (Stored::default(), Writes::new());
        let earlier = rows(&stored, &[(1, Some((0, false))), (2, Some((1, true)))]);
        stored.0.absorb(&earlier).unwrap();
        let txn = Txn::new(&stored, &none, 2, 0);
        let found = |path| (txn.host_names(path).unwrap().len(), stored.1.get());
        assert_eq!([found(PATHS[0]), found(PATHS[1])], [(0, 0), (1, 1)]);
    }

    #[test]
    fn entries_named_after_a_few_calls_passes_over_no_written_rows() {
        let (stored, none) = (Stored::default(), Writes::new());
        let mut txn = Txn::new(&stored, &none, 1, 0);
        for number in 1..=100 {
            write(&mut txn, &[(number, Some((0, false)))]);
            assert!(txn.entries_named("/c").unwrap().is_empty());
        }
        let written = txn.written_entries.borrow();
        let followed = written.index.as_ref().map(|index| index.changes);
        assert_eq!((written.scans, followed), (SCANS_MAX, Some(100)));
    }
}
