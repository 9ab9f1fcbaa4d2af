//! The Raft log in a [`Store`], with synced group commit.
//!
//! One writer thread makes every write to log and vote, so they reach the disk in Raft's order: a
//! log entry of a term is never durable before the vote of that term, and the log never has gaps.
//! The thread takes all requests that have queued up since its last fsync, writes them as one
//! synced batch, and only then reports success. After a failed write it reports every later one as
//! failed too: an fsync is never tried again, and the node must exit.
//!
//! The commit index is not stored: the state records which log entry was applied last.

mod durable;
mod leader_starts;
mod witness;
mod write_times;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::AsyncRuntime;
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::{mpsc, oneshot};

use self::durable::{Durable, MarkSaver, Step};
pub use self::durable::{Position, found};
pub use self::leader_starts::LeaderStart;
pub use self::witness::{Claim, PeerHistory, Sighting};
pub use self::write_times::WriteTimes;
use crate::codec;
use crate::high_water::{HighWaterError, Owner};
use crate::runtime::{self, Runtime, Worker};
use crate::store::{Batch, Column, Store, StoreError};
use crate::types::{LogEntry, LogId, Types, Vote};

/// Rows of [`Column::Raft`].
pub mod key {
    /// The last vote.
    pub const VOTE: &[u8] = b"vote";
    /// Id of the last purged log entry.
    pub const PURGED: &[u8] = b"purged";
    /// Name of the column that holds the current state.
    pub const STATE_COLUMN: &[u8] = b"state-column";
    /// Owner of the store.
    pub(crate) const OWNER: &[u8] = b"owner";
    /// What this node has seen of other nodes.
    pub const SEEN: &[u8] = b"seen";
    /// The leaders of the applied log.
    pub(crate) const HISTORY: &[u8] = b"history";
}

/// Bytes of log entries that one read returns at most, unless a single entry is larger: well below
/// the 4 MiB of a message.
const READ_BYTES_MAX: usize = 1 << 20;
/// Log entries that one read returns at most.
const READ_ENTRIES_MAX: usize = 4096;
/// Requests that may be queued for the writer thread.
const QUEUE_MAX: usize = 4096;
/// Changes after which a group commit takes no more requests.
const GROUP_MAX: usize = 8192;
/// Most log entries that are read from the store at once, and how many while their size is unknown.
const SCAN_ENTRIES: usize = 256;
const FIRST_SCAN_ENTRIES: usize = 8;

/// The log of one node. Clones share it.
pub struct LogStore<Rt: AsyncRuntime = Runtime> {
    shared: Arc<Shared>,
    writer: Arc<Writer<Rt>>,
}

impl<Rt: AsyncRuntime> Clone for LogStore<Rt> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            writer: Arc::clone(&self.writer),
        }
    }
}

/// The writer thread. Dropping it waits until all queued requests are written, so that the store
/// can be closed and opened again.
struct Writer<Rt: AsyncRuntime> {
    // Dropped first: the worker ends when its queue is closed.
    queue: mpsc::Sender<Request<Rt>>,
    _worker: Worker,
}

struct Shared {
    store: Arc<dyn Store>,
    memory: Mutex<Memory>,
    durable: Durable,
}

/// What must be readable before it is durable, and what is read often.
struct Memory {
    /// The end of the log: what is not flushed yet, and the last group that is. Raft reads that group
    /// again to send it to followers and to apply it.
    recent: BTreeMap<u64, Arc<LogEntry>>,
    /// Last log entry, durable or not; the last purged one if the log is empty.
    last: Option<LogId>,
    /// Last log entry that is purged or about to be.
    purged: Option<LogId>,
    /// Last durable vote.
    vote: Option<Vote>,
    /// Stored log entries from this index on are being truncated.
    truncated_from: Option<u64>,
    /// Number of removals of log entries so far: a read during which it grows starts again.
    removals: u64,
}

enum Request<Rt: AsyncRuntime> {
    Append(Vec<Arc<LogEntry>>, IOFlushed<Types<Rt>>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
    /// Truncates after this log entry, or everything.
    TruncateAfter(Option<LogId>, oneshot::Sender<io::Result<()>>),
    Purge(LogId, oneshot::Sender<io::Result<()>>),
}

impl<Rt: AsyncRuntime> LogStore<Rt> {
    /// Opens the log in `store` and starts its writer thread. Dropping the last handle waits until
    /// that thread has written its queue.
    ///
    /// # Errors
    /// A store that cannot be read, or a log with a missing or damaged log entry.
    pub fn open(store: Arc<dyn Store>) -> Result<Self, StoreError> {
        Self::open_with(store, None)
    }

    /// Opens the log of a node that keeps a high-water mark in `data_dir`; `this` is the current
    /// start of the node. The store is checked against the mark before anything is written.
    ///
    /// # Errors
    /// A store that does not match the mark, or cannot be read.
    pub fn open_marked(
        store: Arc<dyn Store>,
        data_dir: &Path,
        this: &Owner,
    ) -> Result<Self, HighWaterError> {
        let mark_saver = MarkSaver::open(&store, data_dir, this)?;
        Self::open_with(store, Some(mark_saver)).map_err(|cause| HighWaterError::Failed {
            path: data_dir.to_path_buf(),
            cause,
        })
    }

    fn open_with(store: Arc<dyn Store>, mark_saver: Option<MarkSaver>) -> Result<Self, StoreError> {
        let position = state_of(&*store)?;
        let Position { vote, last, purged } = position;
        check_whole(&*store, purged)?;
        let seen = store.get(Column::Raft, key::SEEN)?;
        let memory = Memory {
            recent: BTreeMap::new(),
            last,
            purged,
            vote,
            truncated_from: None,
            removals: 0,
        };
        let shared = Arc::new(Shared {
            store,
            memory: Mutex::new(memory),
            durable: Durable::new(position, mark_saver, seen)?,
        });
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        let worker = Worker::start("raft-log", write_loop::<Rt>(Arc::clone(&shared), queue))
            .map_err(|e| {
                StoreError::corrupt(format!("cannot start the thread that writes the log: {e}"))
            })?;
        Ok(Self {
            shared,
            writer: Arc::new(Writer {
                queue: sender,
                _worker: worker,
            }),
        })
    }

    /// The durable vote and ends of the log.
    pub fn durable(&self) -> Position {
        self.shared.durable.position()
    }

    /// What this node has seen of others, and what it may claim about itself.
    pub fn witness(&self) -> PeerHistory {
        self.shared.durable.witness().clone()
    }

    /// How long its synced writes take.
    pub fn write_times(&self) -> WriteTimes {
        self.shared.durable.write_times().clone()
    }

    async fn send(&self, request: Request<Rt>) -> io::Result<()> {
        // Waits only if 4096 requests are queued for a stalled disk: the Raft core must stall then
        // too, instead of using more and more memory.
        self.writer
            .queue
            .send(request)
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))
    }

    async fn written(
        &self,
        make: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Request<Rt>,
    ) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.send(make(done)).await?;
        wait.await
            .map_err(|_| io::Error::other("the log writer has stopped"))?
    }
}

impl Shared {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Log entries from `from` up to and without `until`, as they are at one moment during the
    /// call. `limited` stops after about 1 MiB, but never before the first.
    fn read(&self, from: u64, until: u64, limited: bool) -> Result<Vec<LogEntry>, StoreError> {
        loop {
            let (window, removals) = {
                let memory = self.memory();
                (Window::of(&memory, from, until), memory.removals)
            };
            let read = self.read_window(&window, limited);
            // Log entries that were removed during the read may be missing or replaced.
            if self.memory().removals == removals {
                return read;
            }
        }
    }

    fn read_window(&self, window: &Window, limited: bool) -> Result<Vec<LogEntry>, StoreError> {
        let mut found = Found {
            entries: Vec::new(),
            bytes: 0,
            limited,
        };
        let mut next = window.from;
        while next < window.stored_until && !found.is_full() {
            let limit = usize::try_from(window.stored_until - next)
                .unwrap_or(usize::MAX)
                .min(scan_limit(found.entries.len(), found.bytes));
            let until = window.stored_until.to_be_bytes();
            let rows = self
                .store
                .scan(Column::Log, &next.to_be_bytes(), Some(&until), limit)?;
            let is_last = rows.len() < limit;
            for (index, bytes) in rows {
                if !found.is_full() {
                    next = found.push(checked_entry(&index, &bytes)?, bytes.len())?;
                }
            }
            if is_last {
                break;
            }
        }
        for entry in &window.recent {
            if !found.is_full() {
                found.push((**entry).clone(), codec::log_entry_bytes(entry))?;
            }
        }
        Ok(found.entries)
    }
}

/// Where the log entries of a range are: first in the store, then in memory.
///
/// The writer moves log entries from memory to the store and never back. So what is not in memory
/// when the window is created can be read from the store.
struct Window {
    from: u64,
    stored_until: u64,
    recent: Vec<Arc<LogEntry>>,
}

impl Window {
    fn of(memory: &Memory, from: u64, until: u64) -> Self {
        let from = from.max(memory.purged.map_or(0, |id| id.index + 1));
        // `BTreeMap::range` panics if the range ends before it begins.
        let recent = memory
            .recent
            .range(from..until.max(from))
            .map(|(_, e)| Arc::clone(e))
            .collect();
        let in_memory_from = memory.recent.keys().next().copied().unwrap_or(u64::MAX);
        let stored_until = until
            .min(in_memory_from)
            .min(memory.truncated_from.unwrap_or(u64::MAX));
        Self {
            from,
            stored_until,
            recent,
        }
    }
}

struct Found {
    entries: Vec<LogEntry>,
    bytes: usize,
    limited: bool,
}

impl Found {
    fn is_full(&self) -> bool {
        self.limited
            && !self.entries.is_empty()
            && (self.entries.len() >= READ_ENTRIES_MAX || self.bytes >= READ_BYTES_MAX)
    }

    /// Adds a log entry and returns the index that must follow.
    fn push(&mut self, entry: LogEntry, bytes: usize) -> Result<u64, StoreError> {
        let index = entry.log_id.index;
        if self
            .entries
            .last()
            .is_some_and(|last| last.log_id.index + 1 != index)
        {
            return Err(StoreError::corrupt(format!(
                "the log has a gap before entry {index}"
            )));
        }
        self.bytes += bytes;
        self.entries.push(entry);
        Ok(index + 1)
    }
}

/// Vote and ends of the log in `store`.
fn state_of(store: &dyn Store) -> Result<Position, StoreError> {
    let vote = store
        .get(Column::Raft, key::VOTE)?
        .map(|b| codec::decode_vote(&b))
        .transpose()?;
    let purged = store
        .get(Column::Raft, key::PURGED)?
        .map(|b| codec::decode_log_id(&b))
        .transpose()?;
    let last = match store.last(Column::Log)? {
        Some((index, bytes)) => Some(checked_entry(&index, &bytes)?.log_id),
        None => purged,
    };
    Ok(Position { vote, last, purged })
}

/// Reads the whole log once, so that damaged and missing log entries are found before this node
/// votes, not when a peer requests them.
fn check_whole(store: &dyn Store, purged: Option<LogId>) -> Result<(), StoreError> {
    stored_entries(store, purged.map_or(0, |id| id.index + 1)).try_for_each(|entry| entry.map(drop))
}

/// The log entries in `store` from the index `next` to the end, read in bounded steps. A gap is an error,
/// after which the caller must stop.
pub(crate) fn stored_entries(
    store: &dyn Store,
    mut next: u64,
) -> impl Iterator<Item = Result<LogEntry, StoreError>> {
    let mut limit = FIRST_SCAN_ENTRIES;
    let mut rows = Vec::new().into_iter();
    let mut read = move || {
        if rows.as_slice().is_empty() {
            let found = store.scan(Column::Log, &next.to_be_bytes(), None, limit)?;
            limit = scan_limit(
                found.len(),
                found.iter().map(|(_, bytes)| bytes.len()).sum(),
            );
            rows = found.into_iter();
        }
        let Some((index, bytes)) = rows.next() else {
            return Ok(None);
        };
        let entry = checked_entry(&index, &bytes)?;
        if entry.log_id.index != next {
            return Err(StoreError::corrupt(format!(
                "the log has a gap before entry {}",
                entry.log_id.index
            )));
        }
        next += 1;
        Ok(Some(entry))
    };
    std::iter::from_fn(move || read().transpose())
}

/// How many log entries to read after `entries` that had `bytes` together. One log entry can have
/// a thousand times the size of another.
fn scan_limit(entries: usize, bytes: usize) -> usize {
    let fitting = (READ_BYTES_MAX / 2 * entries).checked_div(bytes);
    fitting.map_or(FIRST_SCAN_ENTRIES, |fitting| {
        fitting.clamp(1, SCAN_ENTRIES).min(4 * entries)
    })
}

fn range_of(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(i) => *i,
        Bound::Excluded(i) => i.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let until = match range.end_bound() {
        Bound::Included(i) => i.saturating_add(1),
        Bound::Excluded(i) => *i,
        Bound::Unbounded => u64::MAX,
    };
    (from, until)
}

fn checked_entry(index: &[u8], bytes: &[u8]) -> Result<LogEntry, StoreError> {
    let entry = codec::decode_log_entry(bytes)?;
    if index != entry.log_id.index.to_be_bytes() {
        return Err(StoreError::corrupt(format!(
            "log entry {} is stored under another index",
            entry.log_id.index
        )));
    }
    Ok(entry)
}

impl<Rt: AsyncRuntime> RaftLogReader<Types<Rt>> for LogStore<Rt> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let (from, until) = range_of(&range);
        Ok(self.shared.read(from, until, false)?)
    }

    /// Reads in bounded steps: the log entries to apply may not fit into memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, until) = range_of(&range);
        let shared = Arc::clone(&self.shared);
        stream::try_unfold(from, move |next| {
            let read = if next < until {
                shared.read(next, until, true)
            } else {
                Ok(Vec::new())
            };
            async move {
                let entries = read?;
                let Some(last) = entries.last() else {
                    return Ok(None);
                };
                let next = last.log_id.index + 1;
                Ok::<_, io::Error>(Some((stream::iter(entries).map(Ok), next)))
            }
        })
        .try_flatten()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let entries = self.shared.read(start, end, true)?;
        // If `start` is purged, the first entry is a later one. openraft would send it as the one
        // at `start`; an empty list it sends as a heartbeat.
        let begins_at_start = entries.first().is_some_and(|e| e.log_id.index == start);
        Ok(if begins_at_start { entries } else { Vec::new() })
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.memory().vote)
    }
}

impl<Rt: AsyncRuntime> RaftLogStorage<Types<Rt>> for LogStore<Rt> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types<Rt>>, io::Error> {
        let memory = self.shared.memory();
        Ok(LogState {
            last_purged_log_id: memory.purged,
            last_log_id: memory.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.written(|done| Request::Vote(*vote, done)).await?;
        self.shared.memory().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<Types<Rt>>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Arc<LogEntry>> = entries.into_iter().map(Arc::new).collect();
        {
            let mut memory = self.shared.memory();
            // An empty log accepts any first index: openraft's storage suite needs that.
            let mut last = memory.last.map(|id| id.index);
            for entry in &entries {
                let index = entry.log_id.index;
                if last.is_some_and(|last| index > last + 1) {
                    return Err(StoreError::corrupt(format!(
                        "log entry {index} would leave a gap in the log"
                    ))
                    .into());
                }
                last = Some(index);
            }
            for entry in &entries {
                memory.recent.insert(entry.log_id.index, Arc::clone(entry));
                memory.last = Some(entry.log_id);
            }
        }
        self.send(Request::Append(entries, callback)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        {
            let mut memory = self.shared.memory();
            if memory.last.is_none_or(|last| last.index < from) {
                return Ok(());
            }
            memory.recent.split_off(&from);
            memory.truncated_from = Some(from);
            memory.removals += 1;
            memory.last = last_log_id.or(memory.purged);
        }
        self.written(|done| Request::TruncateAfter(last_log_id, done))
            .await?;
        self.shared.memory().truncated_from = None;
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        {
            let mut memory = self.shared.memory();
            memory.purged = Some(log_id);
            memory.removals += 1;
            if memory.last < Some(log_id) {
                memory.last = Some(log_id);
            }
            memory.recent = memory.recent.split_off(&(log_id.index + 1));
        }
        self.written(|done| Request::Purge(log_id, done)).await
    }
}

/// A caller that waits for a group commit.
enum Waiting<Rt: AsyncRuntime> {
    Append(Vec<Arc<LogEntry>>, IOFlushed<Types<Rt>>),
    Caller(oneshot::Sender<io::Result<()>>),
}

async fn write_loop<Rt: AsyncRuntime>(shared: Arc<Shared>, mut queue: mpsc::Receiver<Request<Rt>>) {
    let mut broken: Option<String> = None;
    let mut last_group = Vec::new();
    while let Some(first) = queue.recv().await {
        let mut batch = Batch::default();
        let mut waiting = Vec::new();
        let mut step = Step::default();
        let mut next = Some(first);
        while let Some(request) = next {
            step.note(&request);
            stage(request, &mut batch, &mut waiting);
            next = if batch.ops.len() < GROUP_MAX {
                queue.try_recv().ok()
            } else {
                None
            };
        }
        if broken.is_none()
            && let Err(error) = written(&shared, batch, step).await
        {
            tracing::error!(%error, "the Raft log cannot be written; this node must stop");
            broken = Some(error.to_string());
        }
        if broken.is_none() {
            forget_flushed(&shared, &std::mem::take(&mut last_group));
        }
        for waiter in waiting {
            let result = broken
                .as_ref()
                .map_or(Ok(()), |e| Err(io::Error::other(e.clone())));
            match waiter {
                Waiting::Append(entries, callback) => {
                    last_group.extend(entries);
                    callback.io_completed(result);
                }
                Waiting::Caller(done) => {
                    // The caller may have given up.
                    let _ = done.send(result);
                }
            }
        }
    }
    if broken.is_none() {
        shared.durable.finish();
    }
}

async fn written(shared: &Arc<Shared>, batch: Batch, step: Step) -> io::Result<()> {
    let writer = Arc::clone(shared);
    let write = runtime::storage("raft-log", move || writer.commit(batch, &step));
    match shared.durable.write_times().measure(write).await {
        Some(result) => Ok(result?),
        None => Err(io::Error::other("the log writer was killed")),
    }
}

fn stage<Rt: AsyncRuntime>(
    request: Request<Rt>,
    batch: &mut Batch,
    waiting: &mut Vec<Waiting<Rt>>,
) {
    match request {
        Request::Append(entries, callback) => {
            for entry in &entries {
                batch.put(
                    Column::Log,
                    entry.log_id.index.to_be_bytes(),
                    codec::encode_log_entry(entry),
                );
            }
            waiting.push(Waiting::Append(entries, callback));
        }
        Request::Vote(vote, done) => {
            batch.put(Column::Raft, key::VOTE, codec::encode_vote(&vote));
            waiting.push(Waiting::Caller(done));
        }
        Request::TruncateAfter(end, done) => {
            let index = end.map_or(0, |id| id.index + 1);
            batch.delete_range(Column::Log, index.to_be_bytes(), u64::MAX.to_be_bytes());
            waiting.push(Waiting::Caller(done));
        }
        Request::Purge(id, done) => {
            // Purge position and removal are one batch, so that a crash cannot leave a gap.
            batch.put(Column::Raft, key::PURGED, codec::encode_log_id(&id));
            batch.delete_range(
                Column::Log,
                0u64.to_be_bytes(),
                (id.index + 1).to_be_bytes(),
            );
            waiting.push(Waiting::Caller(done));
        }
    }
}

/// Removes log entries from memory that are in the store now, unless they were replaced since.
fn forget_flushed(shared: &Shared, entries: &[Arc<LogEntry>]) {
    let mut memory = shared.memory();
    for entry in entries {
        let same = memory
            .recent
            .get(&entry.log_id.index)
            .is_some_and(|held| Arc::ptr_eq(held, entry));
        if same {
            memory.recent.remove(&entry.log_id.index);
        }
    }
}
