//! Detects whether so many calls are ready that the order of signatures matters.
//!
//! Signing with a key in memory never blocks, so calls would be signed in the order in which the
//! runtime polls them. If a call yields before it signs, all other ready calls reach the queue
//! first, which then orders them. Yielding makes a JWT-SVID a tenth more expensive, and is useless
//! while all calls are served at once. So a call yields only if a recent probe took [`BUSY_AFTER`]
//! or longer. A probe is a call that yields and measures how long that takes; there is one per
//! [`PROBE_INTERVAL`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// Waiting time from which on the order matters.
const BUSY_AFTER: Duration = Duration::from_millis(50);
/// Time between probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Contention {
    /// Times are relative to this.
    origin: Instant,
    /// Start of the running probe; 0: none.
    probe_since: AtomicU64,
    /// Time of the next probe.
    next_probe: AtomicU64,
    is_busy: AtomicBool,
}

impl Contention {
    pub(super) fn new() -> Self {
        Self {
            origin: Instant::now(),
            probe_since: AtomicU64::new(0),
            next_probe: AtomicU64::new(0),
            is_busy: AtomicBool::new(false),
        }
    }

    /// Yields to all ready calls if there are many.
    pub(super) async fn yield_if_busy(&self, now: Instant) {
        let now = self.nanos(now);
        let since = self.probe_since.load(Ordering::Relaxed);
        if since == 0 && now >= self.next_probe.load(Ordering::Relaxed) {
            let begins =
                self.probe_since
                    .compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed);
            let _probe = begins.is_ok().then(|| Probe(self, now));
            tokio::task::yield_now().await;
        } else if self.is_busy.load(Ordering::Relaxed) || (since != 0 && is_busy_since(since, now))
        {
            tokio::task::yield_now().await;
        }
    }

    /// Nanoseconds since `origin`, plus one, so that it is never 0.
    fn nanos(&self, at: Instant) -> u64 {
        let nanos = at.saturating_duration_since(self.origin).as_nanos();
        u64::try_from(nanos).unwrap_or(u64::MAX).saturating_add(1)
    }
}

fn is_busy_since(since: u64, now: u64) -> bool {
    Duration::from_nanos(now.saturating_sub(since)) >= BUSY_AFTER
}

/// A probe. It ends when the call continues or is cancelled.
struct Probe<'a>(&'a Contention, u64);

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        let Self(contention, since) = *self;
        let now = Instant::now();
        let took_long = is_busy_since(since, contention.nanos(now));
        contention.is_busy.store(took_long, Ordering::Relaxed);
        let next = contention.nanos(now + PROBE_INTERVAL);
        contention.next_probe.store(next, Ordering::Relaxed);
        contention.probe_since.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn yield_if_busy_yields_only_while_calls_wait_long() {
        let contention = Contention::new();
        let yields = || {
            contention
                .yield_if_busy(Instant::now())
                .now_or_never()
                .is_none()
        };
        let mut probe = Box::pin(contention.yield_if_busy(Instant::now()));
        assert!(probe.as_mut().now_or_never().is_none());
        assert!(!yields(), "there is one probe at a time");
        tokio::time::advance(BUSY_AFTER).await;
        assert!(yields(), "the running probe takes long");
        probe.await;
        assert!(yields(), "the last probe took long");
        // The next probe is fast.
        tokio::time::advance(PROBE_INTERVAL).await;
        contention.yield_if_busy(Instant::now()).await;
        assert!(!yields());
        // A cancelled call ends its probe.
        tokio::time::advance(PROBE_INTERVAL).await;
        assert!(yields());
        tokio::time::advance(BUSY_AFTER).await;
        assert!(yields(), "the next probe is due");
    }
}
