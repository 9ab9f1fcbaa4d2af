//! Decides when a node knows that it has no quorum, from the results of its read-index requests.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// Requests must fail for this long: more than an election takes.
const FAILING_FOR: Duration = Duration::from_secs(2);
/// The least time after the first failure. The request of a suspended process times out when the
/// process continues, although the quorum may be there.
const RETRY_FOR: Duration = Duration::from_millis(500);

/// The time from which the quorum counts as lost, unless a request succeeds. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct QuorumLoss(watch::Sender<Option<Instant>>);

impl QuorumLoss {
    pub(super) fn record_success(&self) {
        self.0.send_if_modified(|from| from.take().is_some());
    }

    /// Records a request that has failed after the time `took`.
    pub(super) fn record_failure(&self, took: Duration) {
        let left = FAILING_FOR.saturating_sub(took).max(RETRY_FOR);
        self.0.send_if_modified(|from| {
            let is_first = from.is_none();
            from.get_or_insert(Instant::now() + left);
            is_first
        });
    }

    pub(super) fn is_known(&self) -> bool {
        self.0.borrow().is_some_and(|from| from <= Instant::now())
    }

    /// Returns when the quorum counts as lost.
    pub(super) async fn known(&self) {
        let mut changes = self.0.subscribe();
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
