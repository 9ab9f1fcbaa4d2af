//! Decides when a node knows that it has no quorum, from the results of its read-index requests.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use tokio::sync::watch;
use tokio::time::Instant;

/// Requests must fail for this long: more than an election takes.
const FAILING_FOR: Duration = Duration::from_secs(2);
/// The least time after the first failure. The request of a suspended process times out when the
/// process continues, although the quorum may be there.
const RETRY_FOR: Duration = Duration::from_millis(500);
/// A process that runs has the result of its next request sooner than this.
const SUSPENDED_AFTER: Duration = Duration::from_secs(3);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct QuorumLoss {
    /// The time from which the quorum counts as lost, unless a request succeeds.
    from: watch::Sender<Option<Instant>>,
    failures: Arc<Mutex<Option<Failures>>>,
}

/// The failures since the last success, or since the process was last suspended.
#[derive(Clone, Copy)]
struct Failures {
    first: Instant,
    last: Instant,
}

impl Failures {
    fn are_current(&self) -> bool {
        self.last.elapsed() < SUSPENDED_AFTER
    }
}

impl QuorumLoss {
    pub(super) fn record_success(&self) {
        self.from.send_if_modified(|from| from.take().is_some());
        *lock(&self.failures) = None;
    }

    /// Records a request that has failed after the time `took`.
    pub(super) fn record_failure(&self, took: Duration) {
        let left = FAILING_FOR.saturating_sub(took).max(RETRY_FOR);
        self.from.send_if_modified(|from| {
            let is_first = from.is_none();
            from.get_or_insert(Instant::now() + left);
            is_first
        });
        let mut failures = lock(&self.failures);
        let last = Instant::now();
        let earlier = failures.filter(Failures::are_current);
        let first = earlier.map_or(last, |earlier| earlier.first);
        *failures = Some(Failures { first, last });
    }

    /// Whether requests have failed for longer than an election takes, while this process ran.
    pub(super) fn has_outlasted_election(&self) -> bool {
        let failures = lock(&self.failures).filter(Failures::are_current);
        failures.is_some_and(|failures| failures.first.elapsed() >= FAILING_FOR)
    }

    pub(super) fn is_known(&self) -> bool {
        self.from
            .borrow()
            .is_some_and(|from| from <= Instant::now())
    }

    /// Returns when the quorum counts as lost.
    pub(super) async fn known(&self) {
        let mut changes = self.from.subscribe();
        loop {
            let from = *changes.borrow_and_update();
            // `self` keeps the sender, so waiting cannot fail.
            match from {
                Some(from) if from <= Instant::now() => return,
                Some(from) => _ = tokio::time::timeout_at(from, changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn known_after(loss: &QuorumLoss) -> Option<Duration> {
        let began = Instant::now();
        tokio::time::timeout(MINUTE, loss.known()).await.ok()?;
        Some(began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn known_after_lasting_failures_returns_at_once_until_a_success() {
        let loss = QuorumLoss::default();
        assert_eq!(known_after(&loss).await, None);
        loss.record_failure(Duration::ZERO);
        assert_eq!(known_after(&loss).await, Some(FAILING_FOR));
        loss.record_failure(Duration::ZERO);
        assert_eq!(known_after(&loss).await, Some(Duration::ZERO));
        loss.record_success();
        assert_eq!(known_after(&loss).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn has_outlasted_election_does_not_count_a_suspension() {
        let loss = QuorumLoss::default();
        for _ in 0..2 {
            assert!(!loss.has_outlasted_election());
            for _ in 0..2 {
                loss.record_failure(MINUTE);
                assert!(!loss.has_outlasted_election());
                tokio::time::advance(FAILING_FOR / 2).await;
            }
            assert!(loss.has_outlasted_election());
            tokio::time::advance(MINUTE).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn known_after_a_suspension_waits_for_the_next_request() {
        let loss = QuorumLoss::default();
        loss.record_failure(MINUTE);
        let next_request = async {
            tokio::time::sleep(RETRY_FOR / 2).await;
            loss.record_success();
        };
        assert_eq!(tokio::join!(known_after(&loss), next_request).0, None);
    }
}
