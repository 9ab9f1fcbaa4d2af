//! When a connection is closed because of its age, and how its calls learn of that.
//!
//! A new connection costs a handshake and a read barrier, so an agent's stream may keep its connection
//! open. Whenever such a connection has reached its maximum age once more, it is checked instead of
//! closed: its certificate must still be valid, and the stream must confirm that the client is still
//! authorized. So a client that has lost its rights is disconnected about as early as any other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// A connection that is kept open lives at most this many times its maximum age, so that a load
/// balancer can place it again.
const AGES_MAX: u32 = 20;
/// Time for [`KeptOpen::confirm`]. A stream that its client does not read never confirms.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);

/// In the extensions of every request: says when its connection is closing. Endless response
/// streams end then, and the client continues over another connection.
#[derive(Clone, Debug, Default)]
pub struct Leaving {
    pub(super) token: CancellationToken,
    age: Arc<Age>,
}

#[derive(Debug, Default)]
struct Age {
    /// Number of [`KeptOpen`].
    keepers: AtomicU32,
    /// The connection waits for `confirmed`.
    is_due: AtomicBool,
    confirmed: Notify,
}

impl Leaving {
    /// Closes the connection when its calls have ended.
    pub(super) fn begin(&self) {
        self.token.cancel();
    }

    /// Resolves when the connection is closing.
    pub async fn told(&self) {
        self.token.cancelled().await;
    }

    /// Lets the connection outlive its maximum age, while the result exists and is confirmed when it is due.
    pub fn keep_open(&self) -> KeptOpen {
        self.age.keepers.fetch_add(1, Ordering::Relaxed);
        KeptOpen(Arc::clone(&self.age))
    }

    /// Resolves when the connection is too old. `is_valid` says whether the client's handshake
    /// would still succeed.
    pub(super) async fn aged(&self, age_max: Option<Duration>, is_valid: impl Fn() -> bool) {
        let Some(age_max) = age_max else {
            return std::future::pending().await;
        };
        for _ in 1..AGES_MAX {
            tokio::time::sleep(age_max).await;
            if self.age.keepers.load(Ordering::Relaxed) == 0 || !is_valid() {
                return;
            }
            self.age.is_due.store(true, Ordering::Relaxed);
            let confirmed = tokio::time::timeout(CONFIRM_WITHIN, self.age.confirmed.notified());
            if confirmed.await.is_err() {
                return;
            }
        }
        tokio::time::sleep(age_max).await;
    }
}

/// Keeps a connection open; see [`Leaving::keep_open`].
#[derive(Debug)]
pub struct KeptOpen(Arc<Age>);

impl KeptOpen {
    /// Whether the connection has reached its maximum age again. It then closes, unless
    /// [`Self::confirm`] is called within 10 s.
    pub fn is_due(&self) -> bool {
        self.0.is_due.load(Ordering::Relaxed)
    }

    /// The client is still authorized.
    pub fn confirm(&self) {
        if self.0.is_due.swap(false, Ordering::Relaxed) {
            self.0.confirmed.notify_one();
        }
    }
}

impl Drop for KeptOpen {
    fn drop(&mut self) {
        self.0.keepers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    const AGE: Duration = Duration::from_secs(180);
    /// How long a stream takes to confirm.
    const LATER: Duration = Duration::from_secs(1);

    /// The life of a connection whose stream confirms `times` times, and then ends or hangs.
    async fn life(times: u32, then_ends: bool, valid_for: Duration) -> Duration {
        let (leaving, began) = (Leaving::default(), Instant::now());
        let kept = leaving.keep_open();
        let stream = async move {
            for _ in 0..times {
                assert!(!kept.is_due());
                sleep(AGE + LATER).await;
                assert!(kept.is_due());
                kept.confirm();
            }
            let _hanging = (!then_ends).then_some(kept);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = leaving.aged(Some(AGE), || began.elapsed() < valid_for) => began.elapsed(),
            () = stream => unreachable!("it never returns"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn aged_waits_only_for_a_valid_client_whose_stream_confirms() {
        let after = |extensions: u32| (AGE + LATER) * extensions + AGE;
        let always = Duration::MAX;
        assert_eq!(life(0, true, always).await, AGE);
        assert_eq!(life(2, true, always).await, after(2));
        assert_eq!(life(2, false, always).await, after(2) + CONFIRM_WITHIN);
        assert_eq!(life(99, false, AGE * 5 / 2).await, after(2));
        assert_eq!(life(99, false, always).await, after(AGES_MAX - 1));
    }
}
