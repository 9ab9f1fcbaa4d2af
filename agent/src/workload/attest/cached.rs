//! The last response of the kubelet or the API server. All callers share one request, and known
//! workloads are still attested while requests fail.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_conditions::catalogue::agent::WORKLOAD_ATTESTOR_FAILING;
use chancery_kubernetes::Error;
use tokio::time::Instant;

/// How long the last response is used while requests fail.
const STALE_MAX: Duration = Duration::from_secs(3_600);
/// How long a caller waits for a new response if the last one has what it needs.
const WAIT_MAX: Duration = Duration::from_secs(1);

type Outcome<T> = Result<Arc<T>, Error>;
/// A value with the time of its arrival.
type Last<T> = Option<(Instant, T)>;

pub(super) struct Cached<T> {
    /// Shortest time between two requests.
    interval: Duration,
    /// Locked while a request runs.
    last_request: Arc<tokio::sync::Mutex<Last<Outcome<T>>>>,
    last_success: Mutex<Last<Arc<T>>>,
}

impl<T: Send + Sync + 'static> Cached<T> {
    pub(super) fn new(interval: Duration) -> Arc<Self> {
        Arc::new(Self {
            interval,
            last_request: Arc::default(),
            last_success: Mutex::default(),
        })
    }

    /// The current value. If `request` fails or is slow, the last value, provided that it
    /// `is_enough`.
    pub(super) async fn get(
        self: &Arc<Self>,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
        is_enough: impl Fn(&T) -> bool,
    ) -> Outcome<T> {
        let Some(last) = self.last().filter(|last| is_enough(last)) else {
            return self.refresh(request).await;
        };
        let current = tokio::time::timeout(WAIT_MAX, self.refresh(request)).await;
        Ok(current.ok().and_then(Result::ok).unwrap_or(last))
    }

    /// The last value, unless it is too old.
    pub(super) fn last(&self) -> Option<Arc<T>> {
        let last = self
            .last_success
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let (at, value) = last.as_ref()?;
        (at.elapsed() < STALE_MAX).then(|| Arc::clone(value))
    }

    async fn refresh(
        self: &Arc<Self>,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Outcome<T> {
        let mut last = Arc::clone(&self.last_request).lock_owned().await;
        if let Some((at, outcome)) = &*last
            && at.elapsed() < self.interval
        {
            return outcome.clone();
        }
        let this = Arc::clone(self);
        // A task, so that the request completes if the caller stops waiting.
        let task = tokio::spawn(async move {
            let outcome = request.await.map(Arc::new);
            let now = Instant::now();
            if let Err(error) = &outcome {
                let cause = format!("a request to Kubernetes failed: {error}");
                WORKLOAD_ATTESTOR_FAILING.note("k8s", cause);
            }
            match &outcome {
                Ok(value) => {
                    let success = this.last_success.lock();
                    *success.unwrap_or_else(PoisonError::into_inner) =
                        Some((now, Arc::clone(value)));
                }
                Err(error) if matches!(&*last, Some((_, Err(logged))) if logged == error) => {}
                Err(error) => {
                    tracing::warn!(%error, "request to Kubernetes failed; only known pods can be attested")
                }
            }
            *last = Some((now, outcome.clone()));
            outcome
        });
        task.await
            .map_err(|error| Error::Connection(error.to_string()))?
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn get_during_outage_returns_last_value_for_an_hour() {
        let interval = Duration::from_millis(500);
        let cached = Cached::new(interval);
        let down = || Err(Error::Timeout(interval));
        let get = async |response, is_enough| {
            cached
                .get(ready(response), |_| is_enough)
                .await
                .map(|value| *value)
        };
        assert_eq!(get(Ok(1), true).await, Ok(1));
        assert_eq!(get(Ok(2), false).await, Ok(1), "one request per interval");
        tokio::time::advance(interval).await;
        assert_eq!(get(Ok(2), true).await, Ok(2));
        tokio::time::advance(interval).await;
        assert_eq!(get(down(), true).await, Ok(2));
        assert_eq!(get(down(), false).await, down());
        tokio::time::advance(STALE_MAX).await;
        assert_eq!(get(down(), true).await, down());
        tokio::time::advance(interval).await;
        assert_eq!(get(Ok(3), true).await, Ok(3));
        tokio::time::advance(interval).await;
        assert_eq!(cached.get(pending(), |_| true).await, Ok(Arc::new(3)));
    }
}
