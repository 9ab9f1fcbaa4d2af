//! Limits how often workloads call each method.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_identity::selector::SelectorSet;
use tonic::Status;

/// Counts calls by method and selectors.
pub(super) struct RateLimiter {
    since: Stopwatch,
    /// When the calls so far no longer count against the rate, by method and selectors.
    used_until: Mutex<HashMap<(&'static str, SelectorSet), Duration>>,
}

impl RateLimiter {
    pub(super) fn new() -> Self {
        Self {
            since: Stopwatch::start(),
            used_until: Mutex::default(),
        }
    }

    /// Counts a call of `method` (its full path).
    ///
    /// # Errors
    /// There were more than `rate` calls a second. The text is SPIRE's.
    pub(super) fn check(
        &self,
        method: &'static str,
        rate: u32,
        selectors: &SelectorSet,
    ) -> Result<(), Status> {
        if rate == 0 || self.is_within_rate(method, rate, selectors, self.since.elapsed()) {
            return Ok(());
        }
        crate::telemetry::rate_limited(method);
        Err(Status::unavailable(format!(
            "rate limit exceeded for {method}"
        )))
    }

    fn is_within_rate(
        &self,
        method: &'static str,
        rate: u32,
        selectors: &SelectorSet,
        now: Duration,
    ) -> bool {
        let mut used_until = self
            .used_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        // Callers without a call in the last second use nothing of their rate.
        used_until.retain(|_, until| *until > now);
        let until = used_until.entry((method, selectors.clone())).or_insert(now);
        let next = *until + Duration::from_secs(1) / rate;
        let is_admitted = next <= now + Duration::from_secs(1);
        if is_admitted {
            *until = next;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::testing::selectors;

    #[test]
    fn check_above_the_rate_fails_for_that_caller_alone() {
        let limiter = RateLimiter::new();
        let (one, other) = (selectors(&["unix:uid:1"]), selectors(&["unix:uid:2"]));
        let at = Duration::from_millis;
        for _ in 0..4 {
            assert!(limiter.is_within_rate("/m", 4, &one, at(0)));
        }
        assert!(!limiter.is_within_rate("/m", 4, &one, at(249)));
        assert!(limiter.is_within_rate("/m", 4, &one, at(250)));
        assert!(!limiter.is_within_rate("/m", 4, &one, at(251)));
        assert!(limiter.is_within_rate("/m", 4, &other, at(251)));
        assert!(limiter.is_within_rate("/n", 4, &one, at(251)));
        assert!(limiter.is_within_rate("/m", 4, &one, at(5_000)));
        let left = limiter.used_until.lock().expect("is whole").len();
        assert_eq!(left, 1, "who does not call is forgotten");

        assert!(limiter.check("/m", 0, &one).is_ok());
        limiter.check("/one", 1, &one).expect("the first");
        let refused = limiter.check("/one", 1, &one).expect_err("the second");
        assert_eq!(refused.code(), tonic::Code::Unavailable);
        assert_eq!(refused.message(), "rate limit exceeded for /one");
    }
}
