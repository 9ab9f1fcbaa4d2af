//! What a node waits for before it belongs to a cluster, for `chancery cluster status`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_base::environment::Clock;
use chancery_telemetry::rfc3339;

/// A peer that this node waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    /// Its address.
    pub(super) peer: String,
    /// What is missing.
    pub(super) why: String,
}

/// The peers, separated by commas.
pub(super) fn list(waiting_for: &[Waiting]) -> String {
    let peers = waiting_for.iter();
    let peers: Vec<String> = peers.map(|w| format!("{} ({})", w.peer, w.why)).collect();
    peers.join(", ")
}

/// What this node waits for. Cheap to clone.
#[derive(Clone)]
pub struct Progress {
    clock: Arc<dyn Clock>,
    /// Why this node waits.
    state: String,
    /// By address, with the Unix second since which this node has waited for it.
    waiting: Arc<Mutex<BTreeMap<String, (i64, String)>>>,
}

impl Progress {
    /// Starts with no peers to wait for.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self::with_state(clock, "this node belongs to no cluster yet".to_owned())
    }

    /// [`Progress::new`] for a node that waits for another reason than formation.
    pub fn with_state(clock: Arc<dyn Clock>, state: String) -> Self {
        Self {
            clock,
            state,
            waiting: Arc::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<String, (i64, String)>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the list. A peer that was on it keeps its time.
    pub(super) fn note(&self, waiting_for: &[Waiting]) {
        let now = self.clock.now_unix_ms().div_euclid(1000);
        let mut waiting = self.waiting();
        let before = std::mem::take(&mut *waiting);
        waiting.extend(waiting_for.iter().map(|w| {
            let since = before.get(&w.peer).map_or(now, |(since, _)| *since);
            (w.peer.clone(), (since, w.why.clone()))
        }));
    }

    /// One sentence for an administrator.
    pub fn sentence(&self) -> String {
        let waiting = self.waiting();
        let peers = waiting
            .iter()
            .map(|(peer, (since, why))| format!("{peer} since {} ({why})", rfc3339(*since)));
        let peers: Vec<String> = peers.collect();
        if peers.is_empty() {
            return format!("{}: it is calling its peers", self.state);
        }
        format!("{}: it waits for {}", self.state, peers.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};
    use std::time::Duration;

    use super::*;

    #[derive(Default, Debug)]
    struct SetClock(AtomicI64);

    impl Clock for SetClock {
        fn now_unix_ms(&self) -> i64 {
            self.0.load(Ordering::Relaxed)
        }

        fn boottime(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[test]
    fn sentence_names_each_peer_with_the_time_since_it_is_missing() {
        let clock = Arc::new(SetClock::default());
        let progress = Progress::new(Arc::clone(&clock) as Arc<dyn Clock>);
        assert!(progress.sentence().ends_with("it is calling its peers"));
        let waiting = |peer: &str, why: &str| Waiting {
            peer: peer.into(),
            why: why.into(),
        };
        progress.note(&[waiting("a:1", "no answer")]);
        clock.0.store(60_000, Ordering::Relaxed);
        progress.note(&[waiting("a:1", "refused"), waiting("b:1", "no answer")]);
        assert_eq!(
            progress.sentence(),
            "this node belongs to no cluster yet: it waits for a:1 since 1970-01-01T00:00:00Z (refused), b:1 since \
             1970-01-01T00:01:00Z (no answer)"
        );
        progress.note(&[]);
        assert!(progress.sentence().ends_with("it is calling its peers"));
    }
}
