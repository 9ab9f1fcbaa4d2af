//! The state machine: applies log entries to the tables, and answers reads.
//!
//! [`StateMachine`] is openraft's interface; the rest of a node reads through [`Registry`]. Data,
//! applied position, membership and digest change in one batch. So after a crash the state is
//! exactly that of some log entry, and Raft applies the following ones again.
//!
//! The tables are in one of two columns. Installing a snapshot fills the other column and then
//! switches a pointer, so the state is either the old or the new one, never a mixture.

mod backup;
mod history;
mod rehearsal;
pub(crate) mod transfer;

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::thread;

pub use backup::BackupMaker;
use futures::{Stream, TryStreamExt};
pub use history::History;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::type_config::AsyncRuntime;
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::{broadcast, watch};
pub use transfer::Builder;

use self::transfer::{cleared, current_column, fill, load, off_the_runtime, snapshot_meta};
use crate::apply::{ApplyError, apply, fold_digest};
use crate::codec;
use crate::command::Outcome;
use crate::directory::Directory;
use crate::faults;
use crate::feed::{Change, ChangeKind, Feed, FeedIndex};
use crate::journal::{Journal, Record};
use crate::log::key;
use crate::model::{Cluster, Department};
use crate::runtime;
use crate::snapshot::{SnapshotFile, Snapshots};
use crate::store::{Batch, Column, Durability, EngineError, Reader, Row, Store, StoreError};
use crate::types::{LogEntry, LogId, SnapshotMeta, StoredMembership, Types};
use crate::view::{Guarded, Lookup, Table, View, Writes, decode, meta, prefix_end};

/// Log entries that are applied and stored together at most.
const APPLY_GROUP: usize = 512;
/// Rows after which a group takes no more log entries. That is some milliseconds of work, after
/// which other tasks on this thread, such as heartbeats, can run.
const APPLY_ROWS: usize = 4096;
/// Digests are kept at multiples of this log index, so that nodes can be compared although they
/// have not applied equally much.
const CHECKPOINT_EVERY: u64 = 64;
/// Number of digests that are kept.
const CHECKPOINTS_KEPT: usize = 16;
/// A snapshot as openraft passes it on.
type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

/// A node's handle to the replicated state. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    shared: Arc<Shared>,
}

struct Shared {
    store: Arc<dyn Store>,
    column: Mutex<Column>,
    directory: RwLock<Directory>,
    applied: watch::Sender<Option<LogId>>,
    feed: Feed,
    checkpoints: Mutex<VecDeque<Checkpoint>>,
    history: Mutex<History>,
}

/// Digest of the state at a log index: the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Log index.
    pub index: u64,
    /// Digest of the state after that log entry.
    pub digest: Vec<u8>,
}

impl Registry {
    /// The current state. Hold the guard only for one lookup, and never across an await.
    pub fn read(&self) -> RwLockReadGuard<'_, Directory> {
        self.shared.directory()
    }

    /// Index of the last applied log entry; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.shared.applied.borrow().map_or(0, |id| id.index)
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.shared.store
    }

    /// The leaders of the applied log.
    pub fn history(&self) -> History {
        self.shared.history().clone()
    }

    /// Waits until the log entry at `index` is applied here. It has no timeout of its own: set a
    /// deadline around the call.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.shared.applied.subscribe();
        // `self` keeps the sender, so waiting cannot fail.
        let _ = applied
            .wait_for(|id| id.is_some_and(|id| id.index >= index))
            .await;
    }

    /// Changes from now on. A reader that lags more than 8192 changes behind receives an error and
    /// must read the state again.
    pub fn subscribe(&self) -> broadcast::Receiver<Change> {
        self.shared.feed.all.subscribe()
    }

    /// The same without the changes of entries and agents, which are by far the most.
    pub fn subscribe_to_cluster(&self) -> broadcast::Receiver<Change> {
        self.shared.feed.of_cluster.subscribe()
    }

    /// Applied index, and the digest of the state at that index.
    pub fn digest(&self) -> (u64, String) {
        let directory = self.read();
        (self.applied_index(), directory.digest_hex())
    }

    /// Digests at some recent log indexes, and at the last applied one.
    pub fn checkpoints(&self) -> Vec<Checkpoint> {
        let last = {
            let directory = self.read();
            Checkpoint {
                index: self.applied_index(),
                digest: directory.digest().to_vec(),
            }
        };
        let kept = self.shared.checkpoints();
        let mut all: Vec<Checkpoint> = kept
            .iter()
            .filter(|c| c.index < last.index)
            .cloned()
            .collect();
        // Index 0 has no state to compare.
        all.extend(Some(last).filter(|c| c.index > 0));
        all
    }
}

impl Shared {
    fn directory(&self) -> RwLockReadGuard<'_, Directory> {
        self.directory
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn checkpoints(&self) -> MutexGuard<'_, VecDeque<Checkpoint>> {
        self.checkpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// openraft's interface to the state.
pub struct StateMachine<Rt: AsyncRuntime = crate::runtime::Runtime> {
    shared: Arc<Shared>,
    snapshots: Snapshots,
    applied: Option<LogId>,
    membership: StoredMembership,
    history: History,
    journal: Option<Journal>,
    builds: u64,
    /// Nothing was applied, installed or built yet.
    is_starting: bool,
    #[cfg(feature = "faults")]
    hold_back: std::time::Duration,
    #[cfg(feature = "faults")]
    diverge_at: Option<u64>,
    runtime: std::marker::PhantomData<fn() -> Rt>,
}

/// The cluster's record in `store`; empty if it is not founded. It reads no other record, so it also works
/// on the data of a newer version.
pub fn stored_cluster(store: &dyn Store) -> Result<Cluster, StoreError> {
    let row = store.get(current_column(store)?, &Table::Meta.key(meta::CLUSTER))?;
    decode(Table::Meta, &row.unwrap_or_default())
}

/// Reads the tables in one column.
struct Tables<'a> {
    reader: &'a dyn Reader,
    column: Column,
    /// The in-memory form of the same rows.
    directory: RwLockReadGuard<'a, Directory>,
}

impl View for Tables<'_> {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.directory.row(key) {
            Some(row) => Ok(row),
            None => self.reader.get(self.column, key),
        }
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        if let Some(rows) = self.directory.rows(prefix, limit) {
            return Ok(rows);
        }
        self.reader
            .scan(self.column, prefix, prefix_end(prefix).as_deref(), limit)
    }

    fn is_absent(&self, rows: Lookup<'_>) -> bool {
        self.directory.is_absent(rows)
    }

    fn count(&self, table: Table, of: Option<&Department>) -> Option<usize> {
        self.directory.count(table, of)
    }

    fn entries_named(&self, path: &str) -> Option<Vec<Arc<crate::model::Entry>>> {
        Some(self.directory.entries_named(path).cloned().collect())
    }

    fn agents_with(
        &self,
        selectors: &[crate::model::Selector],
    ) -> Option<std::collections::BTreeSet<String>> {
        Some(self.directory.agents_with(selectors))
    }

    fn guarded(&self, department: &Department) -> Option<Guarded> {
        self.directory.guarded(department)
    }
}

impl<Rt: AsyncRuntime> StateMachine<Rt> {
    /// Opens the state in `store` and loads it into memory.
    pub fn open(
        store: Arc<dyn Store>,
        snapshots: Snapshots,
    ) -> Result<(Self, Registry), StoreError> {
        let column = current_column(&*store)?;
        // A crash during the installation of a snapshot leaves rows in the other column.
        store.write(cleared(other(column)), Durability::Buffered)?;
        let current = snapshots.current().ok().flatten();
        let (directory, applied, membership) = thread::scope(|scope| {
            if let Some(file) = &current {
                // Loading and checking both read much, so they run in parallel.
                // [`Self::check_covers`] reports what is wrong with the file.
                let check = || drop(file.check_once());
                let thread = thread::Builder::new().name("snapshot-check".into());
                let _ = thread.spawn_scoped(scope, check);
            }
            load(&*store, column)
        })?;
        let history = store.get(Column::Raft, key::HISTORY)?;
        let history = History::decode(&history.unwrap_or_default(), applied)?;
        let shared = Arc::new(Shared {
            store,
            column: Mutex::new(column),
            directory: RwLock::new(directory),
            applied: watch::Sender::new(applied),
            feed: Feed::new(),
            checkpoints: Mutex::default(),
            history: Mutex::new(history.clone()),
        });
        let registry = Registry {
            shared: Arc::clone(&shared),
        };
        let machine = Self {
            shared,
            snapshots,
            applied,
            membership,
            history,
            journal: None,
            builds: 0,
            is_starting: true,
            #[cfg(feature = "faults")]
            hold_back: std::time::Duration::ZERO,
            #[cfg(feature = "faults")]
            diverge_at: None,
            runtime: std::marker::PhantomData,
        };
        Ok((machine, registry))
    }

    /// Records from now on what each log entry changes. The caller must remove the records.
    pub fn keep_journal(&mut self) -> Result<Journal, StoreError> {
        let applied = self.applied.map(|id| id.index);
        let journal = Journal::open(Arc::clone(&self.shared.store), applied)?;
        Ok(self.journal.insert(journal).clone())
    }

    /// Delays every group of log entries before it is applied, unless it has only audit checkpoints,
    /// whose time a test cannot choose.
    #[cfg(feature = "faults")]
    pub fn hold_back(&mut self, time: std::time::Duration) {
        self.hold_back = time;
    }

    /// Checks that the state, or a snapshot, reaches to where the log begins, which is purged up to
    /// `purged`, and that the snapshot is complete.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] with the file and what to do about it.
    pub fn check_covers(&self, purged: Option<LogId>) -> Result<(), StoreError> {
        let whole = self.applied >= purged;
        let mut covered = whole;
        let current = self
            .snapshots
            .current()
            .map_err(|e| StoreError::corrupt(format!("the snapshots cannot be listed: {e}")))?;
        if let Some(file) = current {
            let header = file.check_once().map_err(|e| {
                let remedy = if whole {
                    "remove this file and start again: the state of this node is complete, and it creates a new snapshot"
                } else {
                    "set the data directory aside with `chancery cluster rejoin -yes` and let the node join again under a new id"
                };
                StoreError::corrupt(format!("{}: {e}; {remedy}", file.path().display()))
            })?;
            covered = covered || snapshot_meta(&header)?.last_log_id >= purged;
        }
        if covered {
            return Ok(());
        }
        Err(StoreError::corrupt(format!(
            "the state ends at log entry {}, the log begins after entry {}, and no snapshot covers the log entries in between",
            self.applied.map_or(0, |id| id.index),
            purged.map_or(0, |id| id.index)
        )))
    }

    /// Makes the state differ from that of other nodes from this log index on.
    #[cfg(feature = "faults")]
    pub fn diverge_at(&mut self, index: u64) {
        self.diverge_at = Some(index);
    }

    /// The snapshot directory.
    pub fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    fn column(&self) -> Column {
        *self
            .shared
            .column
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(feature = "faults")]
fn records_checkpoints(entry: &LogEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(proposal)
        if matches!(proposal.command, Some(crate::Command::RecordCheckpoints(_))))
}

/// A fault that a test injected, as an error of the store.
fn broken(cause: io::Error) -> StoreError {
    StoreError::Engine {
        operation: "apply",
        cause: EngineError(cause.to_string()),
    }
}

fn other(column: Column) -> Column {
    if column == Column::StateA {
        Column::StateB
    } else {
        Column::StateA
    }
}

/// Log entries that are applied and not yet stored.
struct Group<Rt: AsyncRuntime> {
    writes: Writes,
    changes: Vec<Change>,
    answers: Vec<(ApplyResponder<Types<Rt>>, Outcome)>,
    digest: Vec<u8>,
    checkpoints: Vec<Checkpoint>,
    records: Vec<Record>,
    entries: usize,
    /// One of the log entries is the first of its leader.
    has_new_leader: bool,
}

impl<Rt: AsyncRuntime> StateMachine<Rt> {
    fn new_group(&self) -> Group<Rt> {
        let directory = self.shared.directory();
        Group {
            writes: Writes::new(),
            changes: Vec::new(),
            answers: Vec::new(),
            digest: directory.digest().to_vec(),
            checkpoints: Vec::new(),
            records: Vec::new(),
            entries: 0,
            has_new_leader: false,
        }
    }

    /// Index of the first log entry that is not applied.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index + 1)
    }

    /// Applies and stores one log entry without Raft.
    pub(crate) fn apply_entry(&mut self, entry: &LogEntry) -> Result<Outcome, ApplyError> {
        let mut group = self.new_group();
        let outcome = self.stage(&mut group, entry)?;
        self.commit(group)?;
        Ok(outcome)
    }

    fn stage(&mut self, group: &mut Group<Rt>, entry: &LogEntry) -> Result<Outcome, ApplyError> {
        let index = entry.log_id.index;
        let mut outcome = Outcome::default();
        match &entry.payload {
            EntryPayload::Blank => group.digest = fold_digest(&group.digest, index, &Writes::new()),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                group.digest = fold_digest(&group.digest, index, &Writes::new());
            }
            EntryPayload::Normal(proposal) => {
                let tables = Tables {
                    reader: &*self.shared.store,
                    column: self.column(),
                    directory: self.shared.directory(),
                };
                let applied = apply(&tables, &group.writes, index, proposal)?;
                group.digest = fold_digest(&group.digest, index, &applied.writes);
                if self.journal.is_some() {
                    let writes = &applied.writes;
                    let record = Record::of(&tables, &group.writes, index, proposal, writes)?;
                    group.records.extend(record);
                }
                group.writes.extend(applied.writes);
                group.changes.extend(applied.changes);
                outcome = applied.outcome;
            }
        }
        #[cfg(feature = "faults")]
        if self.diverge_at == Some(index) {
            group.digest.reverse();
        }
        if index.is_multiple_of(CHECKPOINT_EVERY) {
            group.checkpoints.push(Checkpoint {
                index,
                digest: group.digest.clone(),
            });
        }
        self.applied = Some(entry.log_id);
        group.has_new_leader |= self.history.push(entry.log_id);
        group.entries += 1;
        Ok(outcome)
    }

    /// Stores the group, then publishes it, then answers: no reader sees what a crash could undo.
    fn commit(&self, mut group: Group<Rt>) -> Result<(), StoreError> {
        let Some(applied) = self.applied else {
            return Ok(());
        };
        let column = self.column();
        group
            .writes
            .insert(Table::Meta.key(meta::DIGEST), Some(group.digest));
        let mut batch = Batch::default();
        batch.ops.reserve(2 * group.writes.len());
        let mut for_directory = Vec::with_capacity(group.writes.len());
        for (key, value) in group.writes {
            if Table::of(&key).is_none_or(|(table, _)| !Directory::LEFT_OUT.contains(&table)) {
                for_directory.push((key.clone(), value.clone()));
            }
            match value {
                Some(value) => batch.put(column, key, value),
                None => batch.delete(column, key),
            }
        }
        batch.put(
            column,
            Table::Meta.key(meta::APPLIED),
            codec::encode_log_id(&applied),
        );
        batch.put(
            column,
            Table::Meta.key(meta::MEMBERSHIP),
            codec::encode_membership(&self.membership),
        );
        if group.has_new_leader {
            batch.put(Column::Raft, key::HISTORY, self.history.encode());
        }
        if let Some(journal) = &self.journal {
            let first = (applied.index + 1).saturating_sub(group.entries as u64);
            group.records = journal.add(&mut batch, first, applied.index, group.records);
        }
        // Not synced: the log is synced, and kept until a durable snapshot covers it. Still, the
        // store may delay this write until a synced one has ended.
        runtime::in_place(|| {
            faults::point("apply.before").map_err(broken)?;
            self.shared.store.write(batch, Durability::Buffered)?;
            faults::point("apply.after").map_err(broken)
        })?;
        if let Some(journal) = &self.journal {
            journal.stored(group.records);
        }
        {
            let mut directory = self
                .shared
                .directory
                .write()
                .unwrap_or_else(PoisonError::into_inner);
            for (key, value) in &for_directory {
                directory.absorb_row(key, value.as_deref())?;
            }
            self.shared.history().clone_from(&self.history);
            self.shared.applied.send_replace(Some(applied));
        }
        {
            let mut kept = self.shared.checkpoints();
            kept.extend(group.checkpoints);
            let surplus = kept.len().saturating_sub(CHECKPOINTS_KEPT);
            kept.drain(..surplus);
        }
        for change in group.changes {
            self.shared.feed.send(change);
        }
        for (responder, outcome) in group.answers {
            responder.send(outcome);
        }
        Ok(())
    }
}

impl<Rt: AsyncRuntime> RaftStateMachine<Types<Rt>> for StateMachine<Rt> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types<Rt>>, io::Error>> + Unpin + OptionalSend,
    {
        #[cfg(feature = "faults")]
        let mut hold_back = self.hold_back;
        self.is_starting = false;
        let mut group = self.new_group();
        while let Some((entry, responder)) = entries.try_next().await? {
            #[cfg(feature = "faults")]
            if !hold_back.is_zero() && !records_checkpoints(&entry) {
                Rt::sleep(std::mem::take(&mut hold_back)).await;
            }
            let outcome = self.stage(&mut group, &entry).map_err(io::Error::other)?;
            if let Some(responder) = responder {
                group.answers.push((responder, outcome));
            }
            if group.entries >= APPLY_GROUP || group.writes.len() >= APPLY_ROWS {
                self.commit(group)?;
                group = self.new_group();
                tokio::task::yield_now().await;
            }
        }
        if group.entries > 0 {
            self.commit(group)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.is_starting = false;
        self.builds += 1;
        Builder::start(
            Arc::clone(&self.shared.store),
            self.snapshots.clone(),
            self.column(),
            self.builds,
        )
        .await
    }

    async fn install_snapshot(
        &mut self,
        snapshot_meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        self.is_starting = false;
        let target = other(self.column());
        let store = Arc::clone(&self.shared.store);
        let snapshots = self.snapshots.clone();
        let expected = snapshot_meta.last_log_id;
        let cluster_id = self.shared.directory().cluster().id.clone();
        let history = snapshot.history(expected);
        let history_row = history.encode();
        let (directory, applied, membership) = off_the_runtime("snapshot-install", move || {
            let loaded = fill(&*store, target, &snapshot, expected, &cluster_id)?;
            faults::point("install.filled")?;
            // Keep the snapshot before the switch. After a crash in between, Raft finds a snapshot
            // that is ahead of the state, and installs it again. In the other order it would find a
            // purged log that no snapshot covers.
            if let Some(id) = loaded.1 {
                snapshots.keep(&snapshot, id.leader_id.term, id.index)?;
            }
            faults::point("install.kept")?;
            let mut flip = Batch::default();
            flip.put(Column::Raft, key::STATE_COLUMN, target.name());
            flip.put(Column::Raft, key::HISTORY, history_row);
            store.write(flip, Durability::Synced)?;
            faults::point("install.flipped")?;
            Ok::<_, io::Error>(loaded)
        })
        .await??;
        {
            let mut current = self
                .shared
                .directory
                .write()
                .unwrap_or_else(PoisonError::into_inner);
            *self
                .shared
                .column
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = target;
            *current = directory;
            self.shared.history().clone_from(&history);
            self.shared.applied.send_replace(applied);
        }
        self.shared.checkpoints().clear();
        self.applied = applied;
        self.membership = membership;
        self.history = history;
        if let Some(journal) = &self.journal {
            journal.skip_through(applied.map(|id| id.index))?;
        }
        let at = FeedIndex {
            log_index: applied.map_or(0, |id| id.index),
            item: u32::MAX,
        };
        self.shared.feed.send(Change {
            at,
            kind: ChangeKind::StateReplaced,
        });
        self.shared
            .store
            .write(cleared(other(target)), Durability::Buffered)?;
        faults::point("install.done")
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let snapshots = self.snapshots.clone();
        let is_starting = self.is_starting;
        let current = off_the_runtime("snapshot-read", move || {
            let Some(file) = snapshots.current()? else {
                return Ok(None);
            };
            // Check the whole file: Raft must not offer a snapshot that cannot be installed.
            let header = match is_starting {
                true => file.check_once()?,
                false => file.check()?,
            };
            Ok::<_, io::Error>(Some(Snapshot {
                meta: snapshot_meta(&header)?,
                snapshot: file,
            }))
        })
        .await??;
        let purged = self.shared.store.get(Column::Raft, key::PURGED)?;
        let purged = purged.map(|b| codec::decode_log_id(&b)).transpose()?;
        match current {
            // Log entries may be applied before they are on this node's disk. If a crash removes
            // them from the log but not from the state, Raft purges the log up to the state. Log
            // entries between an older snapshot and that point would then be lost.
            Some(current) if current.meta.last_log_id < purged => {
                tracing::info!("the snapshot ends before the log begins; creating a new one");
                self.get_snapshot_builder().await.built().await.map(Some)
            }
            current => Ok(current),
        }
    }
}
