//! Registration entries: similarity, batches, deletion.

use chancery_raft_store::Refusal;
use chancery_raft_store::command::EntryResult;
use chancery_raft_store::model::{Entry, Position, Selector};
use chancery_raft_store::view::Table;

use super::{START_MS, World};
use crate::support::{entry, selector};

#[test]
fn create_similar_entry_returns_the_existing_one() {
    let mut world = World::new();
    let first = world
        .create(vec![entry("1", "/p", "/w", &["a", "b"])])
        .remove(0);
    assert_eq!(first.refusal(), Refusal::None);
    let stored = first.entry.unwrap();
    assert_eq!(
        (stored.sequence, stored.revision_number, stored.created_at),
        (1, 0, START_MS / 1000)
    );

    let similar = [&["a", "b"][..], &["b", "a"], &["b", "a", "b", "a"]];
    for (place, selectors) in similar.iter().enumerate() {
        let draft = Entry {
            hint: "other".into(),
            ..entry(&format!("s{place}"), "/p", "/w", selectors)
        };
        let result = world.create(vec![draft]).remove(0);
        assert_eq!(result.refusal(), Refusal::AlreadyExists);
        assert_eq!(
            result.entry,
            Some(stored.clone()),
            "the existing entry comes back"
        );
    }
    let different = [
        entry("d1", "/p", "/w", &["a"]),
        entry("d2", "/p", "/w", &["a", "b", "c"]),
        entry("d3", "/q", "/w", &["a", "b"]),
        entry("d4", "/p", "/v", &["a", "b"]),
        // The same characters, split differently between the fields.
        Entry {
            selectors: vec![
                Selector {
                    kind: "unixa".into(),
                    value: String::new(),
                },
                selector("b"),
            ]
            .into(),
            ..entry("d5", "/p", "/w", &[])
        },
    ];
    for draft in different {
        assert_eq!(
            world.create(vec![draft.clone()])[0].refusal(),
            Refusal::None,
            "{}",
            draft.id
        );
    }
}

#[test]
fn create_batch_entries_fail_separately() {
    let mut world = World::new();
    let results = world.create(vec![
        entry("1", "/p", "/w", &["a"]),
        entry("2", "/p", "/w", &["a"]),
        entry("", "/p", "/x", &["a"]),
        entry("4", "/p", "/y", &[]),
        entry("5", "/p", "/z", &["a"]),
    ]);
    let refusals: Vec<_> = results.iter().map(EntryResult::refusal).collect();
    use Refusal::{AlreadyExists, Malformed, None};
    assert_eq!(refusals, [None, AlreadyExists, Malformed, Malformed, None]);
    assert_eq!(results[1].entry.as_ref().unwrap().id, "1");
    assert_eq!(
        world.entry("5").unwrap().sequence,
        2,
        "a refused one uses no sequence number up"
    );
}

#[test]
fn create_with_used_id_returns_no_entry() {
    let mut world = World::new();
    world.create(vec![entry("1", "/p", "/w", &["a"])]);
    let result = world
        .create(vec![entry("1", "/p", "/other", &["a"])])
        .remove(0);
    assert_eq!(
        (result.refusal(), result.entry),
        (Refusal::AlreadyExists, None)
    );
    assert_eq!(world.entry("1").unwrap().spiffe_path, "/w");
}

#[test]
fn delete_removes_every_row_and_allows_recreation() {
    let mut world = World::new();
    let before = world.rows_but_clock();
    world.create(vec![entry("1", "/p", "/w", &["a"])]);
    world.time_ms += 1000;
    let results = world.delete(&["1", "2"]);
    assert_eq!(results[0].entry.as_ref().unwrap().id, "1");
    assert_eq!(
        (results[1].refusal(), results[1].entry.as_ref()),
        (Refusal::NotFound, None)
    );
    assert_eq!(world.rows_but_clock(), before);
    assert_eq!(
        world.create(vec![entry("1", "/p", "/w", &["a"])])[0].refusal(),
        Refusal::None
    );
    assert_eq!(
        world.entry("1").unwrap().sequence,
        2,
        "sequence numbers are not given out twice"
    );
}

#[test]
fn create_deleted_entry_gets_a_later_creation_time() {
    let mut world = World::new();
    let mut seen = Vec::new();
    for _ in 0..4 {
        world.create(vec![entry("1", "/p", "/w", &["a"])]);
        seen.push(world.entry("1").unwrap().created_at);
        world.delete(&["1"]);
    }
    let now = START_MS / 1000;
    assert_eq!(
        seen,
        [now, now + 1, now + 2, now + 3],
        "all within one second of the clock"
    );
    assert_eq!(world.of(Table::DeletedEntries), 1);
    world.time_ms += 10_000;
    world.create(vec![entry("1", "/p", "/w", &["a"])]);
    assert_eq!(world.entry("1").unwrap().created_at, now + 10);
    assert_eq!(
        world.of(Table::DeletedEntries),
        0,
        "it is remembered no longer than needed"
    );
}

#[test]
fn create_gives_positions_only_from_feature_level_25() {
    let mut world = World::new();
    let mut create = |level, id: &str, position| {
        world.change_cluster(|cluster| cluster.feature_level = level);
        world.create(vec![Entry {
            position,
            ..entry(id, "/p", &format!("/{id}"), &["a"])
        }]);
        world.entry(id).unwrap().position
    };
    assert_eq!(create(24, "old", None), None);
    assert_eq!(create(24, "old-import", Some(Position::BY_ID)), None);
    assert_eq!(create(25, "z", None), Some(3.into()));
    assert_eq!(create(25, "a", None), Some(4.into()));
    assert_eq!(
        create(25, "import", Some(Position::BY_ID)),
        Some(Position::BY_ID)
    );
}
