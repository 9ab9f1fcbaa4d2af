//! States below the oldest supported feature level. This version cannot create one, so the tests edit
//! the rows of a current state.

mod detection;
mod only_member;
mod refusals;
mod uncertain;

use std::sync::Arc;

use chancery_raft_store::command::{CreateEntries, FEATURE_LEVEL, OLDEST_LEVEL, RaiseFeatureLevel};
use chancery_raft_store::machine::stored_cluster;
use chancery_raft_store::migrate::{self, UncertainEntry};
use chancery_raft_store::model::Cluster;
use chancery_raft_store::snapshot::{SnapshotFile, Snapshots};
use chancery_raft_store::store::{Batch, Column, Durability, Store};
use chancery_raft_store::types::{LogEntry, SnapshotMeta};
use chancery_raft_store::view::{Table, meta};
use chancery_raft_store::{Command, Proposal, Registry, StateMachine};
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use prost::Message as _;
use tempfile::TempDir;

use crate::support::model_store::ModelStore;
use crate::support::{
    Rows, append, apply_all, at, built, entry, found, log_id, membership, normal, open_log, rows_of,
};

const NOW_MS: i64 = 1_000;

/// The data of a node that is not running.
struct Node {
    _dir: TempDir,
    store: Arc<dyn Store>,
    snapshots: Snapshots,
}

impl Node {
    fn empty() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            snapshots: Snapshots::open(&dir.path().join("snapshots")).unwrap(),
            store: Arc::new(ModelStore::default()),
            _dir: dir,
        }
    }

    /// It has the whole log, and has applied the first `applied` log entries.
    async fn with(log: &[LogEntry], applied: usize) -> Self {
        let node = Self::empty();
        let mut stored = open_log(Arc::clone(&node.store));
        append(&mut stored, log.to_vec()).await.await.unwrap();
        let (mut machine, _) = node.start();
        machine.keep_journal().unwrap();
        apply_all(&mut machine, log[..applied].to_vec())
            .await
            .unwrap();
        node
    }

    /// A cluster of one member at `level`, which has applied `applied` but not `tail`.
    async fn at_level(level: u32, applied: Vec<Command>, tail: Vec<Command>) -> Self {
        let count = 2 + applied.len();
        let node = Self::with(&log_of(FEATURE_LEVEL, [applied, tail].concat()), count).await;
        node.set_level(level);
        node
    }

    fn start(&self) -> (StateMachine, Registry) {
        StateMachine::open(Arc::clone(&self.store), self.snapshots.clone()).unwrap()
    }

    fn rows(&self) -> Rows {
        rows_of(&*self.store)
    }

    fn count(&self, table: Table) -> usize {
        self.rows()
            .keys()
            .filter(|key| key[0] == table as u8)
            .count()
    }

    fn cluster(&self) -> Cluster {
        stored_cluster(&*self.store).unwrap()
    }

    fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        let mut batch = Batch::default();
        batch.put(Column::StateA, key, value);
        self.store.write(batch, Durability::Synced).unwrap();
    }

    fn change_cluster(&self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = self.cluster();
        change(&mut cluster);
        self.put(Table::Meta.key(meta::CLUSTER), cluster.encode_to_vec());
    }

    fn set_level(&self, level: u32) {
        self.change_cluster(|cluster| cluster.feature_level = level);
    }

    async fn snapshot(&self) -> (SnapshotMeta, SnapshotFile) {
        let (mut machine, _) = self.start();
        built(machine.get_snapshot_builder().await).await
    }

    /// Stores a snapshot of `leader` without installing it, as before a crash.
    async fn receive(&self, leader: &Self) {
        let (meta, file) = leader.snapshot().await;
        self.snapshots
            .keep(&file, 1, meta.last_log_id.unwrap().index)
            .unwrap();
    }

    fn migrated(&self) -> (Self, Vec<UncertainEntry>) {
        let new = Self::empty();
        let uncertain =
            migrate::only_member(&*self.store, &self.snapshots, &new.store, &new.snapshots);
        (new, uncertain.unwrap())
    }
}

fn found_at(level: u32) -> Command {
    let mut command = found("c");
    if let Command::Found(found) = &mut command {
        found.feature_level = level;
    }
    command
}

/// The log of one member that is founded at `level`. The first command has the index 2.
fn log_of(level: u32, commands: Vec<Command>) -> Vec<LogEntry> {
    log_with(
        level,
        commands.into_iter().map(|command| at(NOW_MS, command)),
    )
}

fn log_with(level: u32, proposals: impl IntoIterator<Item = Proposal>) -> Vec<LogEntry> {
    let mut log = vec![
        membership(1, 0, &[1]),
        normal(1, 1, at(NOW_MS, found_at(level))),
    ];
    log.extend(
        (2..)
            .zip(proposals)
            .map(|(index, proposal)| normal(1, index, proposal)),
    );
    log
}

fn create(path: &str) -> Command {
    let entries = vec![entry(path, "/p", path, &["a"])];
    Command::CreateEntries(CreateEntries { entries })
}

fn raise(level: u32) -> Command {
    Command::RaiseFeatureLevel(RaiseFeatureLevel { level })
}
