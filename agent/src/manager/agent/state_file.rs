//! Writes the agent's state in the background, so that a hanging disk does not stop renewals.

use std::time::Duration;

use chancery_client::state::{State, Store};
use chancery_conditions::catalogue::agent::STATE_NOT_SAVED;
use tokio::sync::watch;

/// A write that takes longer is a condition. Also the pause after a failure.
const LIMIT: Duration = Duration::from_secs(3);

/// Only the newest state waits for the disk.
pub(super) struct StateFile {
    /// A state with its number; `None` deletes the file.
    wanted: watch::Sender<(u64, Option<State>)>,
    /// The number of the last write that has ended, and whether it succeeded.
    done: watch::Receiver<(u64, bool)>,
}

impl StateFile {
    /// The file is current. Needs a tokio runtime.
    pub(super) fn new(store: Store) -> Self {
        let ((wanted, states), (results, done)) =
            (watch::channel((0, None)), watch::channel((0, true)));
        tokio::spawn(write_each(store, states, results));
        Self { wanted, done }
    }

    /// Does nothing after [`Self::delete`].
    pub(super) fn save(&self, state: &State) {
        self.wanted.send_modify(|wanted| {
            if !matches!(wanted, (1.., None)) {
                *wanted = (wanted.0 + 1, Some(state.clone()));
            }
        });
    }

    pub(super) fn delete(&self) {
        self.wanted
            .send_modify(|wanted| *wanted = (wanted.0 + 1, None));
    }

    /// Whether the disk has the last state.
    pub(super) fn is_current(&self) -> bool {
        *self.done.borrow() == (self.wanted.borrow().0, true)
    }

    /// Waits until the last change has succeeded or failed, for `limit` at most.
    pub(super) async fn written(&self, limit: Duration) {
        let (number, mut done) = (self.wanted.borrow().0, self.done.clone());
        // The condition reports a timeout.
        let _ = tokio::time::timeout(limit, done.wait_for(|done| done.0 >= number)).await;
    }
}

async fn write_each(
    store: Store,
    mut states: watch::Receiver<(u64, Option<State>)>,
    results: watch::Sender<(u64, bool)>,
) {
    while states.changed().await.is_ok() {
        let ((number, state), store) = (states.borrow_and_update().clone(), store.clone());
        let mut write = tokio::task::spawn_blocking(move || match state {
            Some(state) => store.save(&state),
            None => store.forget(),
        });
        let written = loop {
            match tokio::time::timeout(LIMIT, &mut write).await {
                Ok(Ok(written)) => break written,
                // The runtime is shutting down.
                Ok(Err(_)) => return,
                Err(_) => {
                    STATE_NOT_SAVED.raise("", "cannot save the state: the disk does not answer")
                }
            }
        };
        results.send_replace((number, written.is_ok()));
        STATE_NOT_SAVED.set(
            "",
            written
                .as_ref()
                .err()
                .map(|e| format!("cannot save the state: {e}")),
        );
        if let Err(error) = written {
            tracing::error!(%error, "cannot save the state of the agent; retrying");
            // A newer state ends the pause.
            if matches!(
                tokio::time::timeout(LIMIT, states.changed()).await,
                Ok(Err(_))
            ) {
                return;
            }
            states.mark_changed();
        }
    }
}
