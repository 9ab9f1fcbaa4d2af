//! The rate limits of the token endpoint. Each node counts alone.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chancery_conditions::catalogue::swarms::TOKEN_REQUESTS_LIMITED;

use crate::Refusal;

/// Most clients that are counted in one second. Further ones are refused.
const CLIENTS_MAX: usize = 200_000;

/// Time for which a refusal is a condition.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// Most requests a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// From one IP address.
    pub per_source: u32,
    /// With the WAGs of one agent.
    pub per_agent: u32,
}

/// Counts the requests of each client in the current second.
pub(crate) struct Limit<C> {
    /// The configuration key that sets it.
    key: &'static str,
    max: u32,
    counts: Mutex<(u64, BTreeMap<C, u32>)>,
}

impl<C: Ord> Limit<C> {
    pub(crate) fn new(key: &'static str, max: u32) -> Self {
        Self {
            key,
            max,
            counts: Mutex::default(),
        }
    }

    /// Counts a request at the time `now`.
    pub(crate) fn take(&self, client: C, now: Duration) -> Result<(), Refusal> {
        let mut guard = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let (second, counts) = &mut *guard;
        if now.as_secs() > *second {
            (*second, *counts) = (now.as_secs(), BTreeMap::new());
        }
        if counts.len() < CLIENTS_MAX {
            let count = counts.entry(client).or_default();
            if *count < self.max {
                *count += 1;
                return Ok(());
            }
        }
        drop(guard);
        let cause = format!("more than {} requests a second ({})", self.max, self.key);
        let text = format!("{cause}; keep each access token until it expires");
        TOKEN_REQUESTS_LIMITED.note_for(REPORTED_FOR, self.key, cause);
        Err(Refusal::Limit(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_over_limit_refuses_that_client_until_next_second() {
        let limit = Limit::new("key", 2);
        let requests = [('a', 0), ('a', 1), ('a', 999), ('b', 999), ('a', 1_000)];
        let taken =
            requests.map(|(client, ms)| limit.take(client, Duration::from_millis(ms)).is_ok());
        assert_eq!(taken, [true, true, false, true, true]);
    }
}
