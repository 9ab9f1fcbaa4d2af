//! The rate limits of the token endpoint and of platforms. Each node counts alone.

use std::num::NonZeroU32;
use std::sync::Mutex;
use std::time::Duration;

use chancery_base::lock;
use chancery_base::token_bucket::Buckets;
use chancery_conditions::catalogue::swarms::TOKEN_REQUESTS_LIMITED;

use crate::Refusal;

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

/// Counts the requests of each client.
pub struct Limit<C> {
    /// The configuration key that sets it.
    key: &'static str,
    max: u32,
    buckets: Mutex<Buckets<C>>,
}

impl<C: Ord + Clone> Limit<C> {
    /// Allows `max` requests a second, as the configuration key `key` says.
    pub fn new(key: &'static str, max: u32) -> Self {
        Self {
            key,
            max,
            buckets: Mutex::new(Buckets::new(
                NonZeroU32::new(max).unwrap_or(NonZeroU32::MIN),
                max,
            )),
        }
    }

    /// Counts a request at the time `now`.
    pub fn take(&self, client: C, now: Duration) -> Result<(), Refusal> {
        self.take_scaled(client, NonZeroU32::MIN, now)
    }

    /// The same for a client whose limit is `factor` times as large.
    pub fn take_scaled(&self, client: C, factor: NonZeroU32, now: Duration) -> Result<(), Refusal> {
        if lock(&self.buckets)
            .take_scaled(client, factor, 1, now, Duration::ZERO)
            .is_ok()
        {
            return Ok(());
        }
        let cause = format!(
            "more than {} requests a second ({})",
            self.max.saturating_mul(factor.get()),
            self.key
        );
        let text = format!("{cause}; keep each token or SVID until it expires");
        TOKEN_REQUESTS_LIMITED.note_for(REPORTED_FOR, self.key, cause);
        Err(Refusal::Limit(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_among_too_many_clients_admits_a_known_one() {
        let limit = Limit::new("key", 1_000_000);
        for client in 0..200_000 {
            assert!(limit.take(client, Duration::ZERO).is_ok());
        }
        assert!(limit.take(0, Duration::ZERO).is_ok());
    }

    #[test]
    fn take_over_limit_refuses_that_client_until_a_token_is_back() {
        let limit = Limit::new("key", 2);
        let requests = [('a', 0), ('a', 1), ('a', 499), ('b', 499), ('a', 500)];
        let taken =
            requests.map(|(client, ms)| limit.take(client, Duration::from_millis(ms)).is_ok());
        assert_eq!(taken, [true, true, false, true, true]);
    }
}
