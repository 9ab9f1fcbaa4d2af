//! The durable part of log and vote, and the high-water mark that records it outside the store.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::type_config::AsyncRuntime;
use prost::Message;

use super::{PeerHistory, Request, Shared, WriteTimes, key, state_of};
use crate::codec;
use crate::faults;
use crate::high_water::{Found, HighWater, HighWaterError, Owner, shortfall};
use crate::store::{Batch, Column, Durability, EngineError, Store, StoreError};
use crate::types::{LogId, Vote};

/// Time between two saves of the mark if only log entries were appended.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// Pause before another attempt to open the file of the mark.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(100);
/// Attempts to open it: about ten seconds.
const DESCRIPTOR_TRIES: u32 = 100;

/// Last vote and ends of the log, as far as they are synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Last vote.
    pub vote: Option<Vote>,
    /// Last log entry; the last purged one if the log is empty.
    pub last: Option<LogId>,
    /// Last purged log entry.
    pub purged: Option<LogId>,
}

/// Effect of one group commit on the [`Position`], in order.
#[derive(Default)]
pub(super) struct Step {
    vote: Option<Vote>,
    last: Option<Option<LogId>>,
    purged: Option<LogId>,
    truncated: Option<Option<LogId>>,
}

impl Step {
    pub(super) fn note<Rt: AsyncRuntime>(&mut self, request: &Request<Rt>) {
        match request {
            Request::Append(entries, _) => {
                if let Some(entry) = entries.last() {
                    self.last = Some(Some(entry.log_id));
                }
            }
            Request::Vote(vote, _) => self.vote = Some(*vote),
            Request::TruncateAfter(end, _) => {
                self.last = Some(*end);
                // Keep the lowest of several: everything after it may be gone.
                if self.truncated.is_none_or(|lowest| *end < lowest) {
                    self.truncated = Some(*end);
                }
            }
            Request::Purge(id, _) => self.purged = Some(*id),
        }
    }

    /// Names of its fault points.
    fn points(&self) -> impl Iterator<Item = [&'static str; 2]> {
        let appended = self.last.is_some() && self.last != self.truncated;
        [
            self.vote.is_some().then_some(["vote.before", "vote.after"]),
            appended.then_some(["append.before", "append.after"]),
            self.truncated
                .is_some()
                .then_some(["truncate.before", "truncate.after"]),
            self.purged
                .is_some()
                .then_some(["purge.before", "purge.after"]),
        ]
        .into_iter()
        .flatten()
    }
}

/// The durable position of a log, and the thread that saves the mark.
pub(super) struct Durable {
    position: Arc<Mutex<Position>>,
    mark_saver: Option<MarkSaver>,
    witness: PeerHistory,
    write_times: WriteTimes,
}

impl Durable {
    /// `seen` is the stored row of the witness.
    pub(super) fn new(
        position: Position,
        mark_saver: Option<MarkSaver>,
        seen: Option<Vec<u8>>,
    ) -> Result<Self, StoreError> {
        let position = mark_saver
            .as_ref()
            .map_or_else(|| Arc::new(Mutex::new(position)), MarkSaver::position);
        let witness = PeerHistory::new(Arc::clone(&position), seen)?;
        Ok(Self {
            position,
            mark_saver,
            witness,
            write_times: WriteTimes::default(),
        })
    }

    pub(super) fn witness(&self) -> &PeerHistory {
        &self.witness
    }

    pub(super) fn write_times(&self) -> &WriteTimes {
        &self.write_times
    }

    pub(super) fn position(&self) -> Position {
        *lock(&self.position)
    }

    /// Called when the log is closed: saves the mark once more.
    pub(super) fn finish(&self) {
        if let Some(mark_saver) = &self.mark_saver
            && let Err(error) = mark_saver.save()
        {
            tracing::error!(%error, "the high-water mark could not be saved when the log was closed; the one in the file still holds");
        }
    }
}

impl Shared {
    /// Writes a group and advances the durable position. The mark is lowered before log entries are
    /// removed, and saved with a new vote before the vote is answered.
    pub(super) fn commit(&self, mut batch: Batch, step: &Step) -> Result<(), StoreError> {
        let durable = &self.durable;
        for [before, _] in step.points() {
            faults::point(before).map_err(injected)?;
        }
        if let Some(seen) = durable.witness.encode() {
            batch.put(Column::Raft, key::SEEN, seen);
        }
        if let Some(mark_saver) = &durable.mark_saver {
            mark_saver.check()?;
            // If another write-ahead log is put in place of this one, its owner shows it.
            batch.put(Column::Raft, key::OWNER, mark_saver.owner().encode_to_vec());
            if let Some(end) = step.truncated {
                let mut position = lock(&durable.position);
                let lower = position.last > end;
                if lower {
                    position.last = end;
                }
                drop(position);
                if lower {
                    mark_saver.save()?;
                }
            }
        }
        self.store.write(batch, Durability::Synced)?;
        {
            let mut position = lock(&durable.position);
            if let Some(vote) = step.vote {
                position.vote = Some(vote);
            }
            if let Some(last) = step.last {
                position.last = last;
            }
            position.purged = step.purged.or(position.purged);
            position.last = position.last.max(position.purged);
        }
        if let Some(mark_saver) = &durable.mark_saver {
            if step.vote.is_some() {
                mark_saver.save()?;
            } else {
                mark_saver.wake();
            }
        }
        for [_, after] in step.points() {
            faults::point(after).map_err(injected)?;
        }
        Ok(())
    }
}

fn injected(cause: std::io::Error) -> StoreError {
    StoreError::Engine {
        operation: "write",
        cause: EngineError(cause.to_string()),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Saves the mark of one log. For log entries alone it does so on its own thread, so that appends
/// never wait for it.
pub(super) struct MarkSaver {
    inner: Arc<Inner>,
    thread: Option<std::thread::JoinHandle<()>>,
}

struct Inner {
    store: Arc<dyn Store>,
    data_dir: PathBuf,
    owner: Owner,
    position: Arc<Mutex<Position>>,
    /// Contents of the file. Locked while the file is written, so that the newest mark is written
    /// last.
    saved: Mutex<Position>,
    state: Mutex<SaverState>,
    moved: Condvar,
}

#[derive(Default)]
struct SaverState {
    woken: bool,
    stop: bool,
    failed: Option<String>,
}

impl MarkSaver {
    /// Checks `store` against the mark in `data_dir`, and takes over the mark for the start `this`.
    pub(super) fn open(
        store: &Arc<dyn Store>,
        data_dir: &Path,
        this: &Owner,
    ) -> Result<Self, HighWaterError> {
        let failed = |cause| HighWaterError::Failed {
            path: data_dir.to_path_buf(),
            cause,
        };
        let mark = HighWater::load(data_dir)?;
        let at = mark.as_ref().and_then(|m| m.position.last);
        let found = found(&**store, at).map_err(failed)?;
        match &mark {
            None if found.owner.is_some() => {
                return Err(HighWaterError::Missing {
                    path: HighWater::path(data_dir),
                });
            }
            // Created just now, or by a version without marks.
            None => {}
            Some(mark) => {
                if let Some(what) = shortfall(mark, &found, this) {
                    return Err(HighWaterError::Store {
                        path: data_dir.to_path_buf(),
                        what,
                    });
                }
            }
        }
        let mut mark = HighWater {
            owner: this.clone(),
            position: found.position,
            store_owned: false,
        };
        if found.owner.is_none() {
            mark.save(data_dir)?;
        }
        let mut batch = Batch::default();
        batch.put(Column::Raft, key::OWNER, this.encode_to_vec());
        store.write(batch, Durability::Synced).map_err(failed)?;
        mark.store_owned = true;
        mark.save(data_dir)?;

        let inner = Arc::new(Inner {
            store: Arc::clone(store),
            data_dir: data_dir.to_path_buf(),
            owner: this.clone(),
            position: Arc::new(Mutex::new(found.position)),
            saved: Mutex::new(found.position),
            state: Mutex::default(),
            moved: Condvar::new(),
        });
        let for_thread = Arc::clone(&inner);
        let thread = std::thread::Builder::new()
            .name("high-water".into())
            .spawn(move || for_thread.run())
            .map_err(|cause| HighWaterError::Io {
                action: "cannot start the thread that saves",
                path: HighWater::path(data_dir),
                cause,
            })?;
        Ok(Self {
            inner,
            thread: Some(thread),
        })
    }

    fn position(&self) -> Arc<Mutex<Position>> {
        Arc::clone(&self.inner.position)
    }

    fn owner(&self) -> &Owner {
        &self.inner.owner
    }

    /// Has the thread save the mark, within [`SAVE_PAUSE`].
    fn wake(&self) {
        // During its pause, the thread would otherwise wake up for every write.
        if !std::mem::replace(&mut lock(&self.inner.state).woken, true) {
            self.inner.moved.notify_one();
        }
    }

    /// Saves the mark now.
    fn save(&self) -> Result<(), StoreError> {
        self.inner.save()
    }

    /// Reports an error of the thread as an error of the next write.
    fn check(&self) -> Result<(), StoreError> {
        lock(&self.inner.state)
            .failed
            .clone()
            .map_or(Ok(()), |why| Err(unsaved(why)))
    }
}

fn is_out_of_descriptors(error: &std::io::Error) -> bool {
    /// `EMFILE` is the limit of this process, `ENFILE` that of the machine; the numbers are the
    /// same on every Linux.
    const EMFILE: i32 = 24;
    const ENFILE: i32 = 23;
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE))
}

fn unsaved(why: impl ToString) -> StoreError {
    StoreError::Engine {
        operation: "saving the high-water mark",
        cause: EngineError(why.to_string()),
    }
}

impl Drop for MarkSaver {
    fn drop(&mut self) {
        lock(&self.inner.state).stop = true;
        self.inner.moved.notify_one();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}

impl Inner {
    fn save(&self) -> Result<(), StoreError> {
        let mut saved = lock(&self.saved);
        self.store.wait_for_room()?;
        // Read under the lock: of two simultaneous saves, the later one has the newer position.
        let position = *lock(&self.position);
        if *saved == position {
            return Ok(());
        }
        let mark = HighWater {
            owner: self.owner.clone(),
            position,
            store_owned: true,
        };
        self.replace(&mark)?;
        *saved = position;
        Ok(())
    }

    /// Writes the file. If there was no free file descriptor, nothing was written, and the save is
    /// tried again. Any other error is fatal.
    fn replace(&self, mark: &HighWater) -> Result<(), StoreError> {
        let mut tries = 0;
        loop {
            match mark.save(&self.data_dir) {
                Ok(()) => return Ok(()),
                Err(HighWaterError::Io { action, cause, .. })
                    if is_out_of_descriptors(&cause) && tries < DESCRIPTOR_TRIES =>
                {
                    tracing::warn!(error = %cause, "{action} the high-water mark: out of file descriptors; trying again");
                    tries += 1;
                    std::thread::sleep(DESCRIPTOR_PAUSE);
                }
                Err(error) => return Err(unsaved(error)),
            }
        }
    }

    fn run(&self) {
        loop {
            let mut state = lock(&self.state);
            while !state.woken && !state.stop {
                state = self
                    .moved
                    .wait(state)
                    .unwrap_or_else(PoisonError::into_inner);
            }
            if state.stop {
                return;
            }
            state.woken = false;
            drop(state);
            if let Err(error) = self.save() {
                tracing::error!(%error, "the high-water mark cannot be saved; this node must stop");
                lock(&self.state).failed = Some(error.to_string());
                return;
            }
            let state = lock(&self.state);
            let pause = self
                .moved
                .wait_timeout_while(state, SAVE_PAUSE, |o| !o.stop);
            drop(pause);
        }
    }
}

/// What `store` contains; `at` is the last log entry of the mark.
///
/// # Errors
/// A store that cannot be read.
pub fn found(store: &dyn Store, at: Option<LogId>) -> Result<Found, StoreError> {
    let owner = store
        .get(Column::Raft, key::OWNER)?
        .map(|bytes| Owner::decode(bytes.as_slice()))
        .transpose()
        .map_err(|_| StoreError::corrupt("the owner of the store does not decode"))?;
    let at_mark = match at {
        None => None,
        Some(id) => store
            .get(Column::Log, &id.index.to_be_bytes())?
            .map(|bytes| codec::decode_log_entry(&bytes))
            .transpose()?
            .map(|entry| entry.log_id),
    };
    Ok(Found {
        owner,
        position: state_of(store)?,
        at_mark,
    })
}
