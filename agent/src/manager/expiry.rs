//! Withdraws entries when they expire, also while no server answers.
//!
//! An entry has expired if both the host's clock and the servers' time say so. So one wrong clock
//! withdraws nothing.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::watch::v1 as api;
use chancery_base::environment::{Clock as _, SystemClock};
use tokio::sync::watch;

use super::registry::Registry;

/// Longest sleep before an expiry, since the host's clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The last reading of a server's clock. The host's boot clock advances it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ServerTime {
    unix_ms: i64,
    boottime_ms: u64,
}

impl ServerTime {
    pub(super) fn read(message: api::ServerTime) -> Self {
        Self {
            unix_ms: message.unix_ms,
            boottime_ms: message.boottime_ms.unwrap_or_else(boottime_ms),
        }
    }

    pub(super) fn to_message(self) -> api::ServerTime {
        api::ServerTime {
            unix_ms: self.unix_ms,
            boottime_ms: Some(self.boottime_ms),
        }
    }

    /// The Unix millisecond that both the server's clock and the host's have reached.
    pub(super) fn certain_ms(self) -> i64 {
        let age = boottime_ms().saturating_sub(self.boottime_ms);
        let of_server = self.unix_ms.saturating_add_unsigned(age);
        of_server.min(SystemClock.now_unix_ms())
    }
}

/// Publishes the registry again whenever one of its entries expires.
pub(super) async fn withdraw_expired(registry: watch::Sender<Option<Arc<Registry>>>) -> Infallible {
    let mut changes = registry.subscribe();
    loop {
        registry.send_if_modified(|current| current.as_mut().is_some_and(expire));
        let left = changes.borrow_and_update().as_deref().and_then(time_left);
        let pause = left.unwrap_or_default().min(CHECK_INTERVAL);
        tokio::select! {
            _ = changes.changed() => {}
            () = tokio::time::sleep(pause), if left.is_some() => {}
        }
    }
}

/// Returns whether an entry has expired.
fn expire(registry: &mut Arc<Registry>) -> bool {
    let is_due = time_left(registry).is_some_and(|left| left.is_zero());
    let Some(time) = registry.server_time.filter(|_| is_due) else {
        return false;
    };
    let before = Arc::clone(registry);
    Arc::make_mut(registry).expire(time.certain_ms().div_euclid(1_000));
    super::events::log_changes(Some(&before), registry);
    true
}

/// Time until the next entry expires.
fn time_left(registry: &Registry) -> Option<Duration> {
    let entries = registry.entries.values();
    let last_second = entries.filter_map(|entry| entry.expires_at).min()?;
    let end_ms = last_second.saturating_add(1).saturating_mul(1_000);
    let left_ms = end_ms.saturating_sub(registry.server_time?.certain_ms());
    Some(Duration::from_millis(left_ms.try_into().unwrap_or(0)))
}

fn boottime_ms() -> u64 {
    u64::try_from(SystemClock.boottime().as_millis()).unwrap_or(u64::MAX)
}
