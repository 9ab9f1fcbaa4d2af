//! The journal has every change with its actor, or a gap in its place.

use std::sync::Arc;

use chancery_raft_store::command::{CreateEntries, DeleteEntries};
use chancery_raft_store::journal::{Gap, Journal, Record};
use chancery_raft_store::model::Entry;
use chancery_raft_store::store::Store;
use chancery_raft_store::types::LogEntry;
use chancery_raft_store::{Actor, Command, Proposal, StateMachine};
use openraft::storage::RaftStateMachine as _;
use tempfile::TempDir;

use crate::support::model_store::ModelStore;
use crate::support::{apply_all, at, built, entry, found, machine, membership, normal};

struct Node {
    dir: TempDir,
    store: Arc<dyn Store>,
}

impl Node {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            store: Arc::new(ModelStore::default()),
        }
    }

    fn start(&self) -> (StateMachine, Journal) {
        let (mut machine, _) = machine(&self.store, self.dir.path());
        let journal = machine.keep_journal().unwrap();
        (machine, journal)
    }
}

fn founding() -> Vec<LogEntry> {
    vec![membership(1, 0, &[1]), normal(1, 1, at(1, found("c")))]
}

fn by_alice(index: u64, command: Command) -> LogEntry {
    let actor = Some(Actor::internal("alice"));
    normal(
        1,
        index,
        Proposal {
            actor,
            ..at(1_000, command)
        },
    )
}

fn create(index: u64, id: &str, hint_bytes: usize) -> LogEntry {
    let entries = vec![Entry {
        hint: "h".repeat(hint_bytes).into(),
        ..entry(id, "/p", &format!("/{id}"), &["a"])
    }];
    by_alice(index, Command::CreateEntries(CreateEntries { entries }))
}

/// Log index and gap of each record after this index.
fn listed(journal: &Journal, after: u64) -> Vec<(u64, Option<Gap>)> {
    let records = journal.after(after).unwrap();
    records
        .iter()
        .map(|record| (record.log_index, record.gap))
        .collect()
}

fn gap(from: u64, was_full: bool) -> Option<Gap> {
    Some(Gap { from, was_full })
}

#[tokio::test]
async fn apply_changes_in_one_group_records_each_with_its_values() {
    let node = Node::new();
    let (mut machine, journal) = node.start();
    let delete = Command::DeleteEntries(DeleteEntries {
        ids: vec!["a".into()],
    });
    let mut log = founding();
    // The second creation is refused.
    log.extend([create(2, "a", 0), create(3, "a", 0), by_alice(4, delete)]);
    apply_all(&mut machine, log).await.unwrap();
    assert_eq!(*journal.newest().borrow(), 4);

    let (_, journal) = node.start();
    let [created, deleted]: [Record; 2] = journal.after(1).unwrap().try_into().unwrap();
    assert_eq!((created.log_index, deleted.log_index), (2, 4));
    assert_eq!(deleted.actor, Some(Actor::internal("alice")));
    let ([first], [second]) = (&created.rows[..], &deleted.rows[..]) else {
        panic!("indexes are recorded too: {created:?}");
    };
    assert!(first.before.is_none() && first.after.is_some() && second.after.is_none());
    assert_eq!(second.before, first.after);

    journal.remove_through(2).unwrap();
    assert_eq!(listed(&node.start().1, 0), [(4, None)]);
}

#[tokio::test]
async fn keep_journal_after_an_older_version_or_a_snapshot_records_a_gap() {
    let old = Node::new();
    let (mut without, _) = machine(&old.store, old.dir.path());
    let mut log = founding();
    log.extend([create(2, "a", 0), create(3, "b", 0)]);
    apply_all(&mut without, log).await.unwrap();
    assert_eq!(listed(&old.start().1, 0), [(3, gap(1, false))]);

    let (meta, snapshot) = built(without.get_snapshot_builder().await).await;
    let behind = Node::new();
    let (mut machine, journal) = behind.start();
    apply_all(&mut machine, founding()).await.unwrap();
    machine.install_snapshot(&meta, snapshot).await.unwrap();
    apply_all(&mut machine, vec![create(4, "c", 0)])
        .await
        .unwrap();
    assert_eq!(
        listed(&journal, 0),
        [(1, None), (3, gap(2, false)), (4, None)]
    );
}

#[tokio::test]
async fn apply_journal_full_records_a_gap_when_there_is_room() {
    let node = Node::new();
    let (mut machine, journal) = node.start();
    apply_all(&mut machine, founding()).await.unwrap();
    for index in 2..300 {
        let large = create(index, &format!("e{index}"), 250_000);
        apply_all(&mut machine, vec![large]).await.unwrap();
    }
    let last = *journal.newest().borrow();
    assert_eq!(last, 270, "64 MiB");
    assert_eq!(listed(&journal, 9), [(10, None), (11, None)], "256 KiB");
    journal.remove_through(last).unwrap();
    apply_all(&mut machine, vec![create(300, "z", 0)])
        .await
        .unwrap();
    assert_eq!(
        listed(&journal, 0),
        [(299, gap(last + 1, true)), (300, None)]
    );
}

#[tokio::test]
async fn take_recent_returns_all_stored_records_or_none() {
    let node = Node::new();
    let (mut machine, journal) = node.start();
    apply_all(&mut machine, founding()).await.unwrap();
    let mut apply = async |entry| apply_all(&mut machine, vec![entry]).await.unwrap();
    let assert_recent = |after, count| {
        let stored = journal.after(after).unwrap();
        assert_eq!(stored.len(), count);
        assert_eq!(journal.take_recent(after), Some(stored));
    };
    apply(create(2, "a", 0)).await;
    assert_recent(0, 2);
    assert_eq!(journal.take_recent(1), None, "taken before");
    assert_recent(2, 0);

    apply(create(3, "b", 100_000)).await;
    apply(create(4, "c", 0)).await;
    apply(create(5, "d", 0)).await;
    assert_eq!(journal.take_recent(2), None, "too large");
    assert_recent(4, 1);
    assert_eq!(node.start().1.take_recent(4), None, "before the start");
}

#[tokio::test]
async fn remove_through_many_records_keeps_the_later_ones() {
    let node = Node::new();
    let (mut machine, journal) = node.start();
    let mut log = founding();
    log.extend((2..=100).map(|index| create(index, &format!("e{index}"), 0)));
    apply_all(&mut machine, log).await.unwrap();
    journal.remove_through(99).unwrap();
    assert_eq!(listed(&node.start().1, 0), [(100, None)]);
}
