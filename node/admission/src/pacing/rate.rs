//! How fast this node signs, from recent measurements.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of SVIDs after which the weight of a measurement has fallen to about a third.
const MEMORY: u64 = 255;

/// Assumed time for an SVID before the first measurement, in nanoseconds: slower than a processor,
/// faster than most HSMs.
const ASSUMED: u64 = 500_000;
/// Longest counted time: more than any signature takes, and small enough that the mean does not
/// overflow.
const NANOS_MAX: u64 = 600_000_000_000;

/// Moving mean of the time between finished SVIDs. If two threads update it at once, one
/// measurement is lost, which does no harm.
#[derive(Debug)]
pub(super) struct SigningRate {
    /// Nanoseconds.
    each: AtomicU64,
}

impl SigningRate {
    pub(super) fn new() -> Self {
        Self {
            each: AtomicU64::new(ASSUMED),
        }
    }

    /// Records an SVID that took `time` while `under_way` SVIDs, itself included, were being
    /// signed. By Little's law, one was finished per `time / under_way`.
    pub(super) fn measured(&self, time: Duration, under_way: u32) {
        let part = time.as_nanos() / u128::from(under_way.max(1));
        let part = u64::try_from(part).unwrap_or(u64::MAX).clamp(1, NANOS_MAX);
        let mean = self.each.load(Ordering::Relaxed);
        let mean = (mean * MEMORY + part).div_ceil(MEMORY + 1);
        self.each.store(mean, Ordering::Relaxed);
    }

    /// Estimated time to sign this number of SVIDs.
    pub(super) fn time_of(&self, svids: usize) -> Duration {
        let svids = u64::try_from(svids).unwrap_or(u64::MAX);
        Duration::from_nanos(self.each.load(Ordering::Relaxed).saturating_mul(svids))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A rate after so many equal measurements that the initial value has no effect.
    fn settled(time: Duration, under_way: u32) -> SigningRate {
        let rate = SigningRate::new();
        for _ in 0..6_000 {
            rate.measured(time, under_way);
        }
        rate
    }

    #[test]
    fn time_of_accounts_for_parallel_signatures() {
        assert_eq!(settled(MS * 8, 1).time_of(1_000), MS * 8_000);
        assert_eq!(settled(MS * 8, 4).time_of(1_000), MS * 2_000);
    }

    #[test]
    fn measured_with_an_outlier_changes_the_mean_little() {
        let rate = settled(MS, 1);
        rate.measured(MS * 100, 1);
        assert!(rate.time_of(1) < MS * 2, "{:?}", rate.time_of(1));
        rate.measured(Duration::MAX, 0);
        assert!(rate.time_of(usize::MAX) > rate.time_of(1), "no overflow");
    }
}
