//! Delays writes to the store while the disk is full.
//!
//! Something else may fill the disk faster than it is monitored, and a failed write ends the
//! process. A write that waits only stalls the node, which then gives up leadership
//! ([`super::watch`]). The reserve file is not used for this, because the next start needs it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_raft_store::store::{
    Batch, Column, Durability, EngineError, Reader, Row, Store, StoreError,
};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::reserve::free_bytes;

/// How often a waiting write checks the free space.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Delays writes while the disk is full. Cheap to clone.
#[derive(Clone)]
pub struct Gate {
    inner: Arc<Inner>,
}

struct Inner {
    data_dir: PathBuf,
    floor: u64,
    state: Mutex<State>,
    closed: Condvar,
}

#[derive(Default)]
struct State {
    /// Writes wait only from then on: a process that starts on a full disk must fail with an error.
    armed: bool,
    /// The process is stopping, and no write waits any more.
    closed: bool,
    waiting: usize,
}

impl Gate {
    /// Writes to `data_dir` need `floor` free bytes.
    pub(super) fn new(data_dir: &Path, floor: u64) -> Self {
        Self {
            inner: Arc::new(Inner {
                data_dir: data_dir.to_path_buf(),
                floor,
                state: Mutex::default(),
                closed: Condvar::new(),
            }),
        }
    }

    /// Makes writes wait from now on. The caller must be able to [`close`](Self::close) the gate.
    pub fn arm(&self) {
        self.state().armed = true;
    }

    /// Ends every wait with an error, because the process stops.
    pub fn close(&self) {
        self.state().closed = true;
        self.inner.closed.notify_all();
    }

    /// Whether there is enough free space for a write.
    pub fn has_room(&self) -> bool {
        // If it cannot be measured, the write itself reports the error.
        free_bytes(&self.inner.data_dir).map_or(true, |free| free >= self.inner.floor)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let state = &self.inner.state;
        state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for free space. Blocks the thread.
    fn pass(&self) -> Result<(), StoreError> {
        if self.has_room() || !self.state().armed {
            return Ok(());
        }
        match Handle::try_current().map(|on| on.runtime_flavor()) {
            // Moves the other tasks of this thread to another one.
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(|| self.wait()),
            _ => self.wait(),
        }
    }

    fn wait(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        state.waiting += 1;
        if state.waiting == 1 {
            tracing::error!(
                data_dir = %self.inner.data_dir.display(),
                needed_mib = self.inner.floor >> 20,
                "the disk is full: writes wait until space is freed"
            );
        }
        let passed = loop {
            if state.closed {
                break Err(StoreError::Engine {
                    operation: "waiting for disk space",
                    cause: EngineError("the process is stopping".into()),
                });
            }
            if self.has_room() {
                break Ok(());
            }
            let waited = self.inner.closed.wait_timeout(state, LOOK_INTERVAL);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        };
        state.waiting -= 1;
        if state.waiting == 0 && passed.is_ok() {
            tracing::info!("the disk has free space again: waiting writes continue");
        }
        passed
    }
}

/// A store whose writes pass a [`Gate`].
pub struct GatedStore<S> {
    inner: S,
    gate: Gate,
}

impl<S: Store> GatedStore<S> {
    /// Puts `gate` before the writes of `inner`.
    pub fn new(inner: S, gate: Gate) -> Self {
        Self { inner, gate }
    }
}

impl<S: Store> Reader for GatedStore<S> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.get(column, key)
    }

    fn scan(
        &self,
        column: Column,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.inner.scan(column, from, until, limit)
    }

    fn last(&self, column: Column) -> Result<Option<Row>, StoreError> {
        self.inner.last(column)
    }
}

impl<S: Store> Store for GatedStore<S> {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.gate.pass()?;
        self.inner.write(batch, durability)
    }

    fn with_view(
        &self,
        ready: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.inner.with_view(ready, read)
    }

    fn wait_for_room(&self) -> Result<(), StoreError> {
        self.gate.pass()
    }

    fn prepare_restart(&self) -> Result<(), StoreError> {
        self.gate.pass()?;
        self.inner.prepare_restart()
    }

    fn check(&self) -> Result<(), StoreError> {
        self.inner.check()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, sync_channel};

    use chancery_raft_store::store::rocks::RocksStore;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    fn store(dir: &tempfile::TempDir, gate: &Gate) -> Arc<GatedStore<RocksStore>> {
        let rocks = RocksStore::create(&dir.path().join("store")).unwrap();
        Arc::new(GatedStore::new(rocks, gate.clone()))
    }

    fn write(store: &Arc<GatedStore<RocksStore>>) -> Receiver<Result<(), StoreError>> {
        let store = Arc::clone(store);
        let (done, wait) = sync_channel(1);
        std::thread::spawn(move || {
            let mut batch = Batch::default();
            batch.put(Column::Raft, "vote", "1");
            let written = store.write(batch, Durability::Synced);
            // Before the test can end: RocksDB aborts if it is closed while the process exits.
            drop(store);
            let _ = done.send(written);
        });
        wait
    }

    fn waits(gate: &Gate) {
        let watch = chancery_base::environment::Stopwatch::start();
        while gate.state().waiting == 0 {
            assert!(watch.elapsed() < LIMIT, "nothing waits");
            std::thread::yield_now();
        }
    }

    #[test]
    fn write_full_disk_waits_until_close() {
        let dir = tempfile::tempdir().unwrap();
        // No disk is that large.
        let gate = Gate::new(dir.path(), u64::MAX);
        let store = store(&dir, &gate);
        write(&store).recv_timeout(LIMIT).unwrap().unwrap();
        let mut batch = Batch::default();
        batch.delete(Column::Raft, "vote");
        store.write(batch, Durability::Synced).unwrap();

        gate.arm();
        let written = write(&store);
        waits(&gate);
        assert!(written.try_recv().is_err());
        assert_eq!(store.get(Column::Raft, b"vote").unwrap(), None);
        gate.close();
        let error = written.recv_timeout(LIMIT).unwrap().unwrap_err();
        assert!(error.to_string().contains("disk space"), "{error}");
        assert_eq!(store.get(Column::Raft, b"vote").unwrap(), None);
    }

    #[test]
    fn write_with_free_space_succeeds_after_close() {
        let dir = tempfile::tempdir().unwrap();
        let gate = Gate::new(dir.path(), 1);
        let store = store(&dir, &gate);
        gate.arm();
        write(&store).recv_timeout(LIMIT).unwrap().unwrap();
        gate.close();
        write(&store).recv_timeout(LIMIT).unwrap().unwrap();
        store.wait_for_room().unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn pass_full_disk_does_not_block_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let gate = Gate::new(dir.path(), u64::MAX);
        gate.arm();
        let waiting = gate.clone();
        let waiting = tokio::spawn(async move { waiting.pass() });
        waits(&gate);
        // The only thread of the runtime is blocked; this task must run nevertheless.
        let closing = gate.clone();
        tokio::spawn(async move { closing.close() }).await.unwrap();
        waiting.await.unwrap().unwrap_err();
    }
}
