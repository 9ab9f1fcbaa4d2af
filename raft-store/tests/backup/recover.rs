//! A recovery replays the log of one node, and leaves that node's store unchanged.

use super::*;

#[tokio::test]
async fn replay_applies_whole_log_and_keeps_the_source() {
    let mut node = Node::new();
    let history = history();
    let (applied, tail) = history.split_at(6);
    let mut log = open_log(Arc::clone(&node.store));
    append(&mut log, history.clone()).await.await.unwrap();
    apply_all(&mut node.machine, applied.to_vec())
        .await
        .unwrap();
    assert!(!tail.is_empty());

    let seen = survivor(&*node.store, &node.snapshots()).unwrap();
    assert_eq!((seen.applied, seen.last), (5, history.len() as u64 - 1));
    assert_eq!((seen.cluster.id.as_str(), seen.members.len()), ("c", 2));

    let before = (node.rows(), all_of(&node.store, Column::Log));
    let store: Arc<dyn Store> = Arc::new(ModelStore::default());
    let dir = tempfile::tempdir().unwrap();
    let snapshots = Snapshots::open(&dir.path().join(SNAPSHOTS)).unwrap();
    replay(&*node.store, &node.snapshots(), &store, &snapshots).unwrap();
    let begun = begin_from_replay(&*store, &snapshots, &beginning(EpochEnd::Recovered)).unwrap();
    assert_eq!((node.rows(), all_of(&node.store, Column::Log)), before);

    let whole = filled().await;
    let rows = rows_of(&*store);
    for table in [Table::Entries, Table::AgentSequence, Table::EntrySimilar] {
        assert_eq!(
            of_table(&rows, table),
            of_table(&whole.rows(), table),
            "{table:?}"
        );
    }
    assert_eq!(begun.past.log_index, seen.last);
    assert_eq!(begun.past.end(), EpochEnd::Recovered);
    assert!(all_of(&store, Column::Log).is_empty());
    let other = store.scan(Column::StateA, &[], None, 1).unwrap();
    assert!(other.is_empty(), "what was copied first is gone");
}

#[tokio::test]
async fn replay_log_with_gap_is_refused() {
    let mut node = Node::new();
    let history = history();
    let mut log = open_log(Arc::clone(&node.store));
    append(&mut log, history.clone()).await.await.unwrap();
    let mut batch = Batch::default();
    batch.delete(Column::Log, 8u64.to_be_bytes());
    node.store.write(batch, Durability::Synced).unwrap();
    apply_all(&mut node.machine, history[..6].to_vec())
        .await
        .unwrap();
    let store: Arc<dyn Store> = Arc::new(ModelStore::default());
    let dir = tempfile::tempdir().unwrap();
    let snapshots = Snapshots::open(&dir.path().join(SNAPSHOTS)).unwrap();
    let error = replay(&*node.store, &node.snapshots(), &store, &snapshots).unwrap_err();
    assert!(error.to_string().contains("gap before entry 9"), "{error}");
}

#[tokio::test]
async fn replay_uses_received_snapshot() {
    let mut ahead = filled().await;
    let mut builder = ahead.machine.get_snapshot_builder().await;
    let built =
        openraft::RaftSnapshotBuilder::<chancery_raft_store::Types>::build_snapshot(&mut builder)
            .await
            .unwrap();
    let mut node = Node::new();
    apply_all(&mut node.machine, history()[..4].to_vec())
        .await
        .unwrap();
    let snapshots = node.snapshots();
    snapshots
        .keep(&built.snapshot, 1, built.meta.last_log_id.unwrap().index)
        .unwrap();

    let seen = survivor(&*node.store, &snapshots).unwrap();
    assert_eq!(seen.applied, history().len() as u64 - 1);
    let store: Arc<dyn Store> = Arc::new(ModelStore::default());
    let dir = tempfile::tempdir().unwrap();
    let target = Snapshots::open(&dir.path().join(SNAPSHOTS)).unwrap();
    replay(&*node.store, &snapshots, &store, &target).unwrap();
    assert_eq!(rows_of(&*store), ahead.rows());
}

fn all_of(store: &Arc<dyn Store>, column: Column) -> Vec<(Vec<u8>, Vec<u8>)> {
    store.scan(column, &[], None, usize::MAX).unwrap()
}
