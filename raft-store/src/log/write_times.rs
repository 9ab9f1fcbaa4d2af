//! How long the synced writes of the log take.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// Number of writes whose duration is kept.
const RECENT: usize = 5;

/// The durations of the group commit that is being written, and of the last ones. Cheap to clone.
#[derive(Clone, Default)]
pub struct WriteTimes {
    state: Arc<Mutex<State>>,
    begun: Arc<Notify>,
}

#[derive(Default)]
struct State {
    writing_since: Option<Instant>,
    /// The newest first.
    recent: [Duration; RECENT],
}

impl WriteTimes {
    /// Age of the current write; `None` if there is none.
    pub fn current(&self) -> Option<Duration> {
        self.state().writing_since.map(|since| since.elapsed())
    }

    /// Duration of the quickest recent write.
    pub fn best(&self) -> Duration {
        self.state().recent.into_iter().min().unwrap_or_default()
    }

    /// How long a write may take now: as long as the current one, the last one, or most recent ones.
    pub fn expected(&self) -> Duration {
        let mut recent = self.state().recent;
        let last = recent[0].max(self.current().unwrap_or_default());
        recent.sort();
        last.max(recent[RECENT / 2])
    }

    /// Returns when a group commit has begun since the last call returned. Supports one caller.
    pub async fn begun(&self) {
        self.begun.notified().await;
    }

    pub(super) async fn measure<T>(&self, write: impl Future<Output = T>) -> T {
        let began = Instant::now();
        self.state().writing_since = Some(began);
        self.begun.notify_one();
        let written = write.await;
        let mut state = self.state();
        state.writing_since = None;
        state.recent.rotate_right(1);
        state.recent[0] = began.elapsed();
        written
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
