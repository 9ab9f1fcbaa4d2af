//! Writes the agent's state in the background, so that a hanging disk does not stop renewals.

use std::sync::Mutex;
use std::time::Duration;

use chancery_base::lock;
use chancery_client::credentials::Svid;
use chancery_client::state::{State, Store};
use chancery_conditions::catalogue::agent::STATE_NOT_SAVED;
use tokio::sync::watch;

/// A write that takes longer is a condition. Also the pause after a failure.
const LIMIT: Duration = Duration::from_secs(3);

/// Only the newest state waits for the disk.
pub(super) struct StateFile {
    /// A state with its number; `None` sets the file aside.
    wanted: watch::Sender<(u64, Option<State>)>,
    /// The number of the last write that has ended, and whether it succeeded.
    done: watch::Receiver<(u64, bool)>,
    content: Mutex<Content>,
}

/// Which SVID belongs in the file.
enum Content {
    /// That of the agent's state.
    Current,
    /// The one that the agent is about to use. A change of the roots must not overwrite it.
    Next(Svid),
    /// None, because the cluster has refused the agent.
    SetAside,
}

impl StateFile {
    /// The file is current. Needs a tokio runtime.
    pub(super) fn new(store: Store) -> Self {
        let (wanted, states) = watch::channel((0, None));
        let (results, done) = watch::channel((0, true));
        tokio::spawn(write_each(store, states, results));
        Self {
            wanted,
            done,
            content: Mutex::new(Content::Current),
        }
    }

    /// Saves a change of the roots or members. A file that was set aside stays as it is.
    pub(super) fn save(&self, state: &State) {
        let svid = match &*lock(&self.content) {
            Content::Current => state.svid.clone(),
            Content::Next(svid) => svid.clone(),
            Content::SetAside => return,
        };
        self.write(Some(State {
            svid,
            ..state.clone()
        }));
    }

    /// Saves the state with an SVID that is not in use yet, until [`Self::save_current`].
    pub(super) fn save_next(&self, state: &State, next: Svid) {
        *lock(&self.content) = Content::Next(next);
        self.save(state);
    }

    /// Saves the state of an agent that the cluster has just accepted.
    pub(super) fn save_current(&self, state: &State) {
        *lock(&self.content) = Content::Current;
        self.save(state);
    }

    pub(super) fn set_aside(&self) {
        *lock(&self.content) = Content::SetAside;
        self.write(None);
    }

    fn write(&self, state: Option<State>) {
        self.wanted
            .send_modify(|wanted| *wanted = (wanted.0 + 1, state));
    }

    /// Whether the disk has the last state.
    pub(super) fn is_current(&self) -> bool {
        *self.done.borrow() == (self.wanted.borrow().0, true)
    }

    /// Waits until the last change has succeeded or failed, for `limit` at most. Returns whether
    /// it has succeeded.
    pub(super) async fn written(&self, limit: Duration) -> bool {
        let (number, mut done) = (self.wanted.borrow().0, self.done.clone());
        // The condition reports a timeout.
        let ended = tokio::time::timeout(limit, done.wait_for(|done| done.0 >= number)).await;
        matches!(ended, Ok(Ok(done)) if done.1)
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
            None => store.set_aside(),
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
