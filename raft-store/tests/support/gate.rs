//! A store whose writes and views a test can delay, count and let fail.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use chancery_raft_store::store::{
    Batch, Column, Durability, EngineError, Reader, Row, Store, StoreError,
};

/// Longer than any test takes: a wait of this length is a hang.
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct State {
    /// Number of writes that may still pass; `None` for any number.
    permits: Option<usize>,
    /// Whether reads from a view wait after it was created.
    moments_held: bool,
    /// Number of calls so far.
    arrived: usize,
    /// Number of changes and durability of every batch that has passed.
    passed: Vec<(usize, Durability)>,
}

pub(crate) struct Gate {
    inner: Arc<dyn Store>,
    state: Mutex<State>,
    moved: Condvar,
    broken: AtomicBool,
}

impl Gate {
    pub(crate) fn before(inner: Arc<dyn Store>) -> Arc<Self> {
        let state = Mutex::new(State::default());
        Arc::new(Self {
            inner,
            state,
            moved: Condvar::new(),
            broken: AtomicBool::new(false),
        })
    }

    /// Delays all writes except the next `permits` ones.
    pub(crate) fn close(&self, permits: usize) {
        self.state.lock().unwrap().permits = Some(permits);
        self.moved.notify_all();
    }

    pub(crate) fn open(&self) {
        self.state.lock().unwrap().permits = None;
        self.moved.notify_all();
    }

    /// Delays reads from a view after the view was created.
    pub(crate) fn hold_moments(&self, held: bool) {
        self.state.lock().unwrap().moments_held = held;
        self.moved.notify_all();
    }

    /// Makes all writes fail, or succeed again.
    pub(crate) fn set_broken(&self, broken: bool) {
        self.broken.store(broken, Ordering::SeqCst);
    }

    /// Waits until this many calls have arrived.
    pub(crate) fn wait_arrived(&self, calls: usize) {
        let state = self.state.lock().unwrap();
        let (state, waited) = self
            .moved
            .wait_timeout_while(state, DEADLINE, |s| s.arrived < calls)
            .unwrap();
        assert!(
            !waited.timed_out(),
            "{} of {calls} calls came",
            state.arrived
        );
    }

    pub(crate) fn arrived(&self) -> usize {
        self.state.lock().unwrap().arrived
    }

    pub(crate) fn passed(&self) -> Vec<(usize, Durability)> {
        self.state.lock().unwrap().passed.clone()
    }

    fn enter(&self, holds: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap();
        state.arrived += 1;
        self.moved.notify_all();
        let (state, waited) = self
            .moved
            .wait_timeout_while(state, DEADLINE, |s| holds(s))
            .unwrap();
        assert!(!waited.timed_out(), "nobody opened the gate");
        state
    }
}

impl Reader for Gate {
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

impl Store for Gate {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let mut state = self.enter(|s| s.permits == Some(0));
        state.permits = state.permits.map(|left| left - 1);
        drop(state);
        if self.broken.load(Ordering::SeqCst) {
            let cause = EngineError("the disk is gone".into());
            return Err(StoreError::Engine {
                operation: "write",
                cause,
            });
        }
        let changes = batch.ops.len();
        self.inner.write(batch, durability)?;
        self.state
            .lock()
            .unwrap()
            .passed
            .push((changes, durability));
        Ok(())
    }

    fn with_view(
        &self,
        ready: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.inner.with_view(ready, &mut |moment| {
            drop(self.enter(|s| s.moments_held));
            read(moment)
        })
    }
}
