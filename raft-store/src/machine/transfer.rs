//! Whole states: loading one into memory, building a snapshot from one, and filling a column from a
//! snapshot. Apart from the directory itself, only a group of rows is in memory at a time.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread;

use openraft::RaftSnapshotBuilder;
use openraft::type_config::AsyncRuntime;
use tokio::sync::oneshot;

use super::{Registry, Snapshot};
use crate::codec;
use crate::command::{FEATURE_LEVEL, OLDEST_LEVEL};
use crate::directory::{Directory, DirectoryBuilder, LoadedRow};
use crate::faults;
use crate::log::key;
use crate::runtime;
use crate::snapshot::{Header, SnapshotFile, Snapshots};
use crate::store::{Batch, Column, Durability, EngineError, Reader, Store, StoreError};
use crate::types::{LogId, SnapshotMeta, StoredMembership, Types};
use crate::view::{Table, Writes, meta, prefix_end};

/// Rows that are read or written together when a whole state is copied.
const COPY_ROWS: usize = 4096;
/// The same for the outcomes of requests, each of which can contain a thousand entries.
const COPY_OUTCOMES: usize = 64;
/// Rows that are passed on together while a state is loaded or converted.
const GROUP_ROWS: usize = 512;
/// Groups of them that may be queued.
const GROUPS_AHEAD: usize = 8;
/// Bytes of a snapshot that are written between two checks for free disk space.
const LOOK_BYTES: usize = 1 << 20;

/// Calls `each` with every row of a column, in key order.
pub(crate) fn for_each_row(
    reader: &dyn Reader,
    column: Column,
    each: &mut dyn FnMut(Vec<u8>, Vec<u8>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let outcomes = Table::Requests.key(&[]);
    let rest = prefix_end(&outcomes).unwrap_or_else(|| outcomes.clone());
    for_each_between(reader, column, (Vec::new(), Some(&outcomes)), each)?;
    for_each_between(reader, column, (outcomes, Some(&rest)), each)?;
    for_each_between(reader, column, (rest, None), each)
}

/// The same for the rows from one key up to and without another, or to the end.
fn for_each_between(
    reader: &dyn Reader,
    column: Column,
    (mut from, until): (Vec<u8>, Option<&[u8]>),
    each: &mut dyn FnMut(Vec<u8>, Vec<u8>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let limit = match Table::of(&from) {
        Some((Table::Requests, _)) => COPY_OUTCOMES,
        _ => COPY_ROWS,
    };
    loop {
        let rows = reader.scan(column, &from, until, limit)?;
        let more = rows.len() == limit;
        for (key, value) in rows {
            if more {
                from.clone_from(&key);
            }
            each(key, value)?;
        }
        if !more {
            return Ok(());
        }
        from.push(0);
    }
}

/// Writes many rows into a column, in groups that are not synced.
pub(crate) struct Filler<'a> {
    store: &'a dyn Store,
    column: Column,
    batch: Batch,
}

impl<'a> Filler<'a> {
    pub(crate) fn new(store: &'a dyn Store, column: Column) -> Self {
        Self {
            store,
            column,
            batch: Batch::default(),
        }
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), StoreError> {
        self.batch.put(self.column, key, value);
        if self.batch.ops.len() < GROUP_ROWS {
            return Ok(());
        }
        self.store
            .write(std::mem::take(&mut self.batch), Durability::Buffered)
    }

    /// Adds the rows of a snapshot.
    pub(crate) fn put_all(&mut self, rows: Writes) -> Result<(), StoreError> {
        rows.into_iter()
            .try_for_each(|(key, value)| self.put(key, value.unwrap_or_default()))
    }

    pub(crate) fn finish(self) -> Result<(), StoreError> {
        self.store.write(self.batch, Durability::Buffered)
    }
}

pub(crate) fn cleared(column: Column) -> Batch {
    let mut batch = Batch::default();
    batch.delete_range(column, Vec::new(), vec![u8::MAX]);
    batch
}

/// The column that holds the current state.
pub(crate) fn current_column(reader: &dyn Reader) -> Result<Column, StoreError> {
    match reader.get(Column::Raft, key::STATE_COLUMN)?.as_deref() {
        None => Ok(Column::StateA),
        Some(name) => [Column::StateA, Column::StateB]
            .into_iter()
            .find(|c| c.name().as_bytes() == name)
            .ok_or_else(|| StoreError::corrupt("the pointer to the current state names no column")),
    }
}

/// A state in memory, with its last log entry and its membership.
type Loaded = (Directory, Option<LogId>, StoredMembership);

/// Loads a whole state into memory.
pub(crate) fn load(store: &dyn Store, column: Column) -> Result<Loaded, StoreError> {
    load_from(store, column, |ahead| read_ahead(store, column, ahead))
}

/// One thread reads and decodes the rows with `read`, and the calling one builds the directory.
fn load_from(
    store: &dyn Store,
    column: Column,
    read: impl FnOnce(&SyncSender<Vec<LoadedRow>>) -> Result<(), StoreError> + Send,
) -> Result<Loaded, StoreError> {
    let mut loading = DirectoryBuilder::default();
    thread::scope(|scope| {
        let (ahead, groups) = mpsc::sync_channel(GROUPS_AHEAD);
        let reader = thread::Builder::new()
            .name("state-read".into())
            .spawn_scoped(scope, move || read(&ahead))
            .map_err(|e| StoreError::Engine {
                operation: "starting a thread to read the state",
                cause: EngineError(e.to_string()),
            })?;
        for loaded in groups.into_iter().flatten() {
            loading.take_in(loaded)?;
        }
        reader
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    let applied = store.get(column, &Table::Meta.key(meta::APPLIED))?;
    let membership = store.get(column, &Table::Meta.key(meta::MEMBERSHIP))?;
    Ok((
        loading.finish(),
        applied.map(|b| codec::decode_log_id(&b)).transpose()?,
        membership
            .map(|b| codec::decode_membership(&b))
            .transpose()?
            .unwrap_or_default(),
    ))
}

/// Reads the tables that a directory holds, in groups. Ends early if the receiver is gone.
fn read_ahead(
    store: &dyn Store,
    column: Column,
    ahead: &SyncSender<Vec<LoadedRow>>,
) -> Result<(), StoreError> {
    let mut group = Vec::with_capacity(GROUP_ROWS);
    let mut read = |key: Vec<u8>, value: Vec<u8>| {
        group.push(LoadedRow::of(&key, &value)?);
        if group.len() == GROUP_ROWS {
            let full = std::mem::replace(&mut group, Vec::with_capacity(GROUP_ROWS));
            ahead.send(full).map_err(|_| given_up())?;
        }
        Ok(())
    };
    // More than half of the rows are in tables that the directory leaves out.
    let mut from = Vec::new();
    for table in Directory::LEFT_OUT {
        let first = table.key(&[]);
        for_each_between(store, column, (from, Some(&first)), &mut read)?;
        from = prefix_end(&first).unwrap_or(first);
    }
    for_each_between(store, column, (from, None), &mut read)?;
    ahead.send(group).map_err(|_| given_up())
}

/// Nobody sees this error: the receiver gave up because of one of its own.
fn given_up() -> StoreError {
    StoreError::corrupt("the rest of the state is not wanted")
}

/// Fills `target`, which is not the current column, from a snapshot.
pub(super) fn fill(
    store: &dyn Store,
    target: Column,
    file: &SnapshotFile,
    expected: Option<LogId>,
    cluster_id: &str,
) -> Result<Loaded, StoreError> {
    // Check the whole file before using its first row.
    let header = file.check_once()?;
    if snapshot_meta(&header)?.last_log_id != expected {
        return Err(StoreError::corrupt(
            "the snapshot has another log position than the leader announced",
        ));
    }
    if !cluster_id.is_empty() && header.cluster_id != cluster_id {
        return Err(StoreError::corrupt(format!(
            "the snapshot belongs to another cluster, {:?}",
            header.cluster_id
        )));
    }
    store.write(cleared(target), Durability::Buffered)?;
    faults::point("install.cleared").map_err(super::broken)?;
    let loaded = load_from(store, target, |ahead| {
        let mut last = Vec::new();
        file.read(|_, rows| {
            let mut batch = Batch::default();
            let mut group = Vec::new();
            for (key, value) in rows {
                // A repeated row would be in the column once, and in the directory twice.
                if key <= last {
                    return Err(StoreError::corrupt("snapshot: rows are out of order"));
                }
                last.clone_from(&key);
                let value = value.unwrap_or_default();
                if Table::of(&key).is_none_or(|(table, _)| !Directory::LEFT_OUT.contains(&table)) {
                    group.push(LoadedRow::of(&key, &value)?);
                }
                batch.put(target, key, value);
            }
            ahead.send(group).map_err(|_| given_up())?;
            store.write(batch, Durability::Buffered)
        })
        .map(drop)
    })?;
    if loaded.1 != expected {
        return Err(StoreError::corrupt(
            "the rows of the snapshot have another log position than its header",
        ));
    }
    let level = loaded.0.cluster().feature_level;
    if level > FEATURE_LEVEL {
        return Err(StoreError::corrupt(format!(
            "the snapshot has feature level {level}, and this version supports up to {FEATURE_LEVEL}; upgrade this node"
        )));
    }
    if crate::migrate::is_older(loaded.0.cluster()) {
        return Err(StoreError::corrupt(format!(
            "the other members are at feature level {level}, and this version needs at least {OLDEST_LEVEL}; upgrade \
             them first (docs/runbooks/upgrade.md)"
        )));
    }
    Ok(loaded)
}

pub(crate) fn snapshot_meta(header: &Header) -> Result<SnapshotMeta, StoreError> {
    Ok(SnapshotMeta {
        // Empty if nothing was applied before the snapshot.
        last_log_id: (!header.applied.is_empty())
            .then(|| codec::decode_log_id(&header.applied))
            .transpose()?,
        last_membership: codec::decode_membership(&header.membership)?,
    })
}

/// Runs blocking work outside the async runtime.
pub(super) async fn off_the_runtime<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, io::Error> {
    runtime::blocking(name, work)?
        .await
        .map_err(|_| io::Error::other("a storage thread panicked"))
}

/// Writes a snapshot of the state at its creation, while `apply` continues.
pub struct Builder {
    result: Option<oneshot::Receiver<Result<Snapshot, io::Error>>>,
}

impl Builder {
    pub(super) async fn start(
        store: Arc<dyn Store>,
        snapshots: Snapshots,
        column: Column,
        number: u64,
    ) -> Self {
        let (fixed, is_fixed) = oneshot::channel();
        let started = runtime::blocking("snapshot-build", move || {
            let mut fixed = Some(fixed);
            let mut built = Err(io::Error::other(
                "the store provided no consistent view to read",
            ));
            let read = store.with_view(
                &mut || {
                    if let Some(fixed) = fixed.take() {
                        let _ = fixed.send(());
                    }
                },
                &mut |moment| {
                    built = build(moment, &snapshots, column, number, &|| {
                        store.wait_for_room()
                    });
                    Ok(())
                },
            );
            // The receiver of the result may close the store at once.
            drop(store);
            read.map_err(io::Error::from).and(built)
        });
        let Ok(result) = started else {
            return Self { result: None };
        };
        // No further log entry may be applied before the view is fixed.
        let _ = is_fixed.await;
        Self {
            result: Some(result),
        }
    }

    /// Returns the snapshot once it is written.
    pub(super) async fn built(&mut self) -> Result<Snapshot, io::Error> {
        let result = self
            .result
            .take()
            .ok_or_else(|| io::Error::other("the snapshot thread did not start"))?;
        result
            .await
            .map_err(|_| io::Error::other("the snapshot thread panicked"))?
    }
}

/// Header of a snapshot of this view.
pub(crate) fn header(moment: &dyn Reader, column: Column) -> Result<Header, StoreError> {
    let get = |name| moment.get(column, &Table::Meta.key(name));
    let cluster_id = match get(meta::CLUSTER)? {
        Some(bytes) => crate::view::decode::<crate::model::Cluster>(Table::Meta, &bytes)?.id,
        None => String::new(),
    };
    Ok(Header {
        applied: get(meta::APPLIED)?.unwrap_or_default(),
        membership: get(meta::MEMBERSHIP)?.unwrap_or_default(),
        cluster_id,
        origin: None,
    })
}

/// Writes a snapshot of this view into the directory, as its newest. `wait_for_room` is called each
/// time some bytes were written.
pub(crate) fn build(
    moment: &dyn Reader,
    snapshots: &Snapshots,
    column: Column,
    number: u64,
    wait_for_room: &dyn Fn() -> Result<(), StoreError>,
) -> Result<Snapshot, io::Error> {
    let header = header(moment, column)?;
    let snapshot_meta = snapshot_meta(&header)?;
    let name = format!("build-{number}");
    let file = write_rows(moment, snapshots, column, (&name, header), wait_for_room)?;
    let snapshot = match snapshot_meta.last_log_id {
        Some(id) => snapshots.keep(&file, id.leader_id.term, id.index)?,
        // Nothing was applied: the file is removed with its last handle.
        None => file,
    };
    Ok(Snapshot {
        meta: snapshot_meta,
        snapshot,
    })
}

/// Writes this view under a temporary name.
fn write_rows(
    moment: &dyn Reader,
    snapshots: &Snapshots,
    column: Column,
    (name, header): (&str, Header),
    wait_for_room: &dyn Fn() -> Result<(), StoreError>,
) -> io::Result<SnapshotFile> {
    let mut until_look = 0;
    snapshots.write(name, header, &mut |row| {
        for_each_row(moment, column, &mut |key, value| {
            let bytes = key.len() + value.len();
            if until_look < bytes {
                wait_for_room()?;
                until_look = LOOK_BYTES;
            }
            until_look = until_look.saturating_sub(bytes);
            row(key, value)
                .map_err(|e| StoreError::corrupt(format!("cannot write the snapshot: {e}")))
        })
        .map_err(io::Error::from)
    })
}

impl Registry {
    /// Whether the stored log from `index` on is larger than `bytes`. Blocks while it reads that much.
    pub fn log_exceeds(&self, mut index: u64, bytes: u64) -> Result<bool, StoreError> {
        let mut read = 0;
        while read <= bytes
            && let Some(row) = self.shared.store.get(Column::Log, &index.to_be_bytes())?
        {
            read += row.len() as u64;
            index += 1;
        }
        Ok(read > bytes)
    }

    /// Writes the current state, all at one log position, to a temporary file for another node. The
    /// file is removed with its last handle. `name` must be different for files that exist at the
    /// same time. Blocks: call it on a thread of its own.
    ///
    /// # Errors
    /// The file cannot be written, or the store cannot be read.
    pub fn write_copy(&self, snapshots: &Snapshots, name: &str) -> io::Result<SnapshotFile> {
        let store = &self.shared.store;
        let mut written = Err(io::Error::other(
            "the store provided no consistent view to read",
        ));
        store.with_view(&mut || {}, &mut |moment| {
            let column = current_column(moment)?;
            let header = header(moment, column)?;
            written = write_rows(moment, snapshots, column, (name, header), &|| {
                store.wait_for_room()
            });
            Ok(())
        })?;
        written
    }
}

impl<Rt: AsyncRuntime> RaftSnapshotBuilder<Types<Rt>> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.built().await
    }
}
