//! The rows that remember entries which were deleted in the second of their creation.

use std::cell::Cell;
use std::collections::BTreeMap;

use chancery_raft_store::command::SetAction;
use chancery_raft_store::store::Row;
use chancery_raft_store::view::View;
use proptest::prelude::*;

use super::*;
use crate::support::{at, entry};

/// Counts the rows that scans of the table ask for. Each asks for one more for every row that the
/// command has written, so that work is counted too.
struct Counting<'a>(Map<'a>, Cell<usize>);

impl View for Counting<'_> {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.row(key)
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        if prefix == Table::DeletedEntries.key(&[]) {
            self.1.set(self.1.get() + limit);
        }
        self.0.rows(prefix, limit)
    }
}

fn rows_of(seconds: &BTreeMap<String, i64>) -> Rows {
    let row = |(id, second): (&String, &i64)| {
        (
            Table::DeletedEntries.key(id.as_bytes()),
            second.to_be_bytes().to_vec(),
        )
    };
    seconds.iter().map(row).collect()
}

#[test]
fn apply_set_deleting_new_entries_reads_a_linear_number_of_rows() {
    const COUNT: usize = 500;
    let ids: Vec<_> = (0..COUNT).map(|n| format!("new-{n}")).collect();
    let all = |action| {
        ids.iter()
            .map(|id| (action, id.as_str()))
            .collect::<Vec<_>>()
    };
    for earlier in [0, 4 * COUNT] {
        let mut world = World::new();
        world.ok(sets::command("s", 0, &all(SetAction::Create)));
        let passed = (0..earlier).map(|n| (format!("earlier-{n}"), 1)).collect();
        world.rows.extend(rows_of(&passed));
        let delete = at(
            START_MS,
            sets::command("s", world.index, &all(SetAction::Delete)),
        );
        let view = Counting(Map(&world.rows), Cell::new(0));

        let applied = apply(&view, &Writes::new(), world.index + 1, &delete).unwrap();

        let read = view.1.get();
        assert!(
            read <= 8 * (COUNT + earlier),
            "{read} rows after {earlier} earlier deletions"
        );
        write_to(&mut world.rows, applied.writes);
        assert_eq!(world.of(Table::DeletedEntries), COUNT);
    }
}

proptest! {
    /// The writes are part of the digest, so every version must remove exactly these rows.
    #[test]
    fn forget_deleted_entries_removes_the_passed_ones_of_the_first_16(
        stored in prop::collection::btree_map("[a-p]{2}", 0..11i64, 0..200),
        steps in prop::collection::vec((0..20u8, "[a-p]{2}", 9..12i64), 0..40),
    ) {
        const NOW: i64 = 10;
        let rows = rows_of(&stored);
        let view = Map(&rows);
        let batch = Writes::new();
        let mut txn = Txn::new(&view, &batch, 1, NOW * 1000);
        let mut table = stored.clone();
        let mut expected = Writes::new();
        let key = |id: &str| Table::DeletedEntries.key(id.as_bytes());
        for (kind, id, created_at) in steps {
            if kind == 0 {
                txn.roll_back();
                table.clone_from(&stored);
                expected.clear();
            } else if kind < 10 {
                txn.remove_entry(&Entry { created_at, ..entry(&id, "/p", "/w", &["a"]) });
                if created_at >= NOW {
                    expected.insert(key(&id), Some(created_at.to_be_bytes().to_vec()));
                    table.insert(id, created_at);
                }
            } else {
                txn.forget_deleted_entries().unwrap();
                for (id, _) in table.clone().iter().take(16).filter(|(_, at)| **at < NOW) {
                    expected.insert(key(id), None);
                    table.remove(id);
                }
            }
        }
        let (mut writes, _) = txn.finish();
        writes.retain(|row, _| row.starts_with(&key("")));
        prop_assert_eq!(writes, expected);
    }
}
