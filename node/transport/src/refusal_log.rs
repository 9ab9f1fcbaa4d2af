//! The log of refused connections: one line for each source and minute, with their number.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::source::subnet;

/// Time between two lines about one source.
pub(super) const LINE_INTERVAL: Duration = Duration::from_secs(60);
/// Sources with lines of their own. The others share one.
const SOURCES_MAX: usize = 1_024;
const OTHERS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Refused connections of one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusals {
    /// How many.
    pub(super) count: u64,
    /// The client of the last one.
    pub(super) from: SocketAddr,
    /// Why the last one was refused.
    pub(super) reason: &'static str,
    pub(super) detail: String,
}

impl Refusals {
    /// Writes the line.
    pub(super) fn log(&self, port: &'static str) {
        tracing::info!(
            from = %self.from,
            port,
            reason = self.reason,
            detail = self.detail,
            count = self.count,
            "connection refused"
        );
    }
}

/// Refusals since the last line about their source.
struct Source {
    last_line: Instant,
    since: Option<Refusals>,
}

#[derive(Default)]
pub(super) struct RefusalLog(Mutex<HashMap<IpAddr, Source>>);

impl RefusalLog {
    /// Adds a refused connection. Returns it if it is to be logged now: the first of its source.
    pub(super) fn add(
        &self,
        from: SocketAddr,
        reason: &'static str,
        detail: String,
    ) -> Option<Refusals> {
        let mut sources = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut key = subnet(from.ip()).map_or(from.ip().to_canonical(), Into::into);
        if sources.len() >= SOURCES_MAX && !sources.contains_key(&key) {
            key = OTHERS;
        }
        let mut refusals = Refusals {
            count: 1,
            from,
            reason,
            detail,
        };
        if let Some(source) = sources.get_mut(&key) {
            refusals.count += source.since.as_ref().map_or(0, |since| since.count);
            source.since = Some(refusals);
            return None;
        }
        let source = Source {
            last_line: Instant::now(),
            since: None,
        };
        sources.insert(key, source);
        Some(refusals)
    }

    /// Takes what is to be logged now: refusals of sources whose last line is older than `age`.
    pub(super) fn take(&self, age: Duration) -> Vec<Refusals> {
        let now = Instant::now();
        let mut due = Vec::new();
        let mut sources = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sources.retain(|_, source| {
            if now.duration_since(source.last_line) < age {
                return true;
            }
            source.last_line = now;
            let refusals = source.since.take();
            let is_active = refusals.is_some();
            due.extend(refusals);
            is_active
        });
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn add_and_take_return_one_line_for_each_source_and_minute() {
        let log = RefusalLog::default();
        let add = |address: &str| {
            let from = format!("{address}:1000").parse().unwrap();
            log.add(from, "handshake", "eof".into())
        };
        let counts = |age| {
            let due = log.take(age).into_iter();
            let mut counts: Vec<_> = due.map(|r| (r.from.ip().to_string(), r.count)).collect();
            counts.sort();
            counts
        };
        assert_eq!(add("10.0.0.1").unwrap().count, 1);
        assert!((0..3_000).all(|_| add("10.0.0.1").is_none()));
        tokio::time::advance(LINE_INTERVAL / 2).await;
        assert_eq!(add("10.0.0.2").unwrap().reason, "handshake");
        assert!(add("10.0.0.2").is_none());
        assert!(counts(LINE_INTERVAL).is_empty());
        tokio::time::advance(LINE_INTERVAL / 2).await;
        assert_eq!(counts(LINE_INTERVAL), [("10.0.0.1".into(), 3_000)]);
        assert!(add("10.0.0.1").is_none(), "a second line in that minute");
        // At the end, nothing is left out.
        assert_eq!(
            counts(Duration::ZERO),
            [("10.0.0.1".into(), 1), ("10.0.0.2".into(), 1)]
        );
        // A source without refusals is forgotten after a minute.
        tokio::time::advance(LINE_INTERVAL).await;
        assert!(counts(LINE_INTERVAL).is_empty());
        assert!(add("10.0.0.1").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn add_above_the_limit_of_sources_shares_one_line() {
        let log = RefusalLog::default();
        let add = |n: usize| {
            let address = Ipv4Addr::from(u32::try_from(n + 1).unwrap());
            log.add((address, 1).into(), "handshake", String::new())
        };
        assert!((0..=SOURCES_MAX).all(|n| add(n).is_some()));
        assert!((1..=50).all(|n| add(SOURCES_MAX + n).is_none()));
        let due = log.take(Duration::ZERO);
        assert_eq!(due.iter().map(|r| r.count).collect::<Vec<_>>(), [50]);
    }
}
