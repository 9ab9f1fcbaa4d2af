//! Limits how often workloads call each method.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Mutex;
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_base::lock;
use chancery_base::token_bucket::Buckets;
use chancery_identity::selector::SelectorSet;
use tonic::Status;

/// Counts calls by method and selectors.
pub(super) struct RateLimiter {
    since: Stopwatch,
    by_method: Mutex<HashMap<&'static str, Buckets<SelectorSet>>>,
}

impl RateLimiter {
    pub(super) fn new() -> Self {
        Self {
            since: Stopwatch::start(),
            by_method: Mutex::default(),
        }
    }

    /// Counts a call of `method` (its full path). A `rate` of 0 is no limit.
    ///
    /// # Errors
    /// There were more than `rate` calls a second. The text is SPIRE's.
    pub(super) fn check(
        &self,
        method: &'static str,
        rate: u32,
        selectors: &SelectorSet,
    ) -> Result<(), Status> {
        if self.is_within_rate(method, rate, selectors, self.since.elapsed()) {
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
        NonZeroU32::new(rate).is_none_or(|per_second| {
            lock(&self.by_method)
                .entry(method)
                .or_insert_with(|| Buckets::new(per_second, rate))
                .try_take(selectors.clone(), now)
        })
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

        assert!(limiter.check("/m", 0, &one).is_ok());
        limiter.check("/one", 1, &one).expect("the first");
        let refused = limiter.check("/one", 1, &one).expect_err("the second");
        assert_eq!(refused.code(), tonic::Code::Unavailable);
        assert_eq!(refused.message(), "rate limit exceeded for /one");
    }
}
