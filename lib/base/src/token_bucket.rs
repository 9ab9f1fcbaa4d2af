//! Token buckets, one per source, such as an address. The caller provides the time.
//!
//! A bucket is stored as the time at which it will be full again. If that is later than a whole
//! burst takes to refill, tokens were taken in advance. Full buckets are deleted, so only recent
//! sources use memory.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

/// Most sources with a bucket of their own; further ones share one.
const SOURCES_MAX: usize = 65_536;
/// Smallest number of buckets at which full ones are deleted.
const SWEEP_LENGTH_MIN: usize = 1_024;
/// Longest time between deletions of full buckets, while there are calls.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The same while new sources must share a bucket.
const SWEEP_INTERVAL_AT_MAX: Duration = Duration::from_secs(1);

/// Why a call gets no tokens. The texts are those of Go's limiter, which SPIRE returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// More tokens than a bucket can hold.
    #[error("rate ({count}) exceeds burst size ({burst})")]
    ExceedsBurst {
        /// Requested tokens.
        count: usize,
        /// Size of a bucket.
        burst: u32,
    },
    /// The tokens would be there only after the deadline.
    #[error("rate: Wait(n={count}) would exceed context deadline")]
    TooLate {
        /// Requested tokens.
        count: usize,
        /// Time until they would be there.
        wait: Duration,
    },
}

/// Tokens that were taken, possibly in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reservation<S> {
    /// Time until the caller may use them.
    pub wait: Duration,
    source: Option<S>,
    cost: Duration,
    /// The bucket's `full_at` after they were taken.
    full_at: Duration,
}

/// One bucket. Its tokens are counted as the time that they take to refill.
#[derive(Debug, Default)]
pub struct Bucket {
    full_at: Duration,
}

impl Bucket {
    /// Takes `cost` from a bucket that holds `size`, and returns the time until the caller may use it.
    ///
    /// # Errors
    /// That time, if it is longer than `max_wait`. Nothing is taken then.
    pub fn take(
        &mut self,
        cost: Duration,
        size: Duration,
        now: Duration,
        max_wait: Duration,
    ) -> Result<Duration, Duration> {
        let full_at = self.full_at.max(now) + cost;
        let wait = full_at.saturating_sub(now + size);
        if wait > max_wait {
            return Err(wait);
        }
        self.full_at = full_at;
        Ok(wait)
    }

    /// When it is full again.
    pub fn full_at(&self) -> Duration {
        self.full_at
    }
}

/// The buckets of one limit.
#[derive(Debug)]
pub struct Buckets<S> {
    /// Size of a bucket.
    burst: u32,
    /// Time to refill one token.
    each: Duration,
    sources_max: usize,
    /// `None` is the key of the shared bucket.
    by_source: BTreeMap<Option<S>, Bucket>,
    sweep_length: usize,
    swept_at: Duration,
}

impl<S: Ord + Clone> Buckets<S> {
    /// Creates buckets of `burst` tokens that refill at `per_second`.
    pub fn new(per_second: NonZeroU32, burst: u32) -> Self {
        Self {
            burst,
            each: Duration::from_secs(1) / per_second.get(),
            sources_max: SOURCES_MAX,
            by_source: BTreeMap::new(),
            sweep_length: SWEEP_LENGTH_MIN,
            swept_at: Duration::ZERO,
        }
    }

    /// Takes `count` tokens for `source`, if necessary in advance, with a wait of at most
    /// `max_wait`. `now` must not decrease.
    pub fn take(
        &mut self,
        source: S,
        count: usize,
        now: Duration,
        max_wait: Duration,
    ) -> Result<Reservation<S>, Refused> {
        self.take_scaled(source, NonZeroU32::MIN, count, now, max_wait)
    }

    /// The same for a source whose rate and bucket are `factor` times as large.
    pub fn take_scaled(
        &mut self,
        source: S,
        factor: NonZeroU32,
        count: usize,
        now: Duration,
        max_wait: Duration,
    ) -> Result<Reservation<S>, Refused> {
        let burst = self.burst;
        let tokens = u32::try_from(count)
            .ok()
            .filter(|tokens| *tokens <= burst)
            .ok_or(Refused::ExceedsBurst { count, burst })?;
        self.sweep(now);
        let source = self.bucket_of(source);
        let cost = self.each * tokens / factor.get();
        let bucket = self.by_source.entry(source.clone()).or_default();
        let wait = bucket
            .take(cost, self.each * burst, now, max_wait)
            .map_err(|wait| Refused::TooLate { count, wait })?;
        Ok(Reservation {
            wait,
            source,
            cost,
            full_at: bucket.full_at,
        })
    }

    /// Takes one token for `source` if it is there now.
    pub fn try_take(&mut self, source: S, now: Duration) -> bool {
        self.take(source, 1, now, Duration::ZERO).is_ok()
    }

    /// Returns the tokens of a caller that stopped waiting. Tokens that later callers already
    /// waited for stay taken.
    pub fn give_back(&mut self, reservation: Reservation<S>) {
        if let Some(Bucket { full_at }) = self.by_source.get_mut(&reservation.source) {
            let later = full_at.saturating_sub(reservation.full_at);
            *full_at = full_at.saturating_sub(reservation.cost.saturating_sub(later));
        }
    }

    /// The key of the bucket that `source` uses.
    fn bucket_of(&self, source: S) -> Option<S> {
        let own = Some(source);
        let has_room = self.by_source.len() < self.sources_max || self.by_source.contains_key(&own);
        own.filter(|_| has_room)
    }

    /// Deletes full buckets, in constant average time per call.
    fn sweep(&mut self, now: Duration) {
        let interval = match self.by_source.len() < self.sources_max {
            true => SWEEP_INTERVAL,
            false => SWEEP_INTERVAL_AT_MAX,
        };
        let due = self.by_source.len() >= self.sweep_length || now >= self.swept_at + interval;
        if !due {
            return;
        }
        self.by_source.retain(|_, bucket| bucket.full_at > now);
        self.sweep_length = (self.by_source.len() * 2).max(SWEEP_LENGTH_MIN);
        self.swept_at = now;
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const LONG: Duration = Duration::from_secs(3_600);

    /// Buckets that hold the tokens of one second.
    fn each_second(tokens: u32) -> Buckets<IpAddr> {
        Buckets::new(NonZeroU32::new(tokens).unwrap(), tokens)
    }

    fn ip(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn wait(buckets: &mut Buckets<IpAddr>, source: u32, count: usize, now: Duration) -> Duration {
        buckets.take(ip(source), count, now, LONG).unwrap().wait
    }

    #[test]
    fn take_after_a_burst_waits_at_the_rate() {
        let mut buckets = each_second(10);
        for _ in 0..10 {
            assert_eq!(wait(&mut buckets, 1, 1, ms(5_000)), ms(0));
        }
        assert_eq!(wait(&mut buckets, 1, 1, ms(5_000)), ms(100));
        assert_eq!(wait(&mut buckets, 1, 3, ms(5_000)), ms(400));
        // A second later there are ten new tokens, of which four were taken in advance.
        assert_eq!(wait(&mut buckets, 1, 6, ms(6_000)), ms(0));
        assert_eq!(wait(&mut buckets, 1, 1, ms(6_000)), ms(100));
    }

    #[test]
    fn take_after_idle_time_gets_at_most_one_burst() {
        let mut buckets = each_second(10);
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(0));
        assert_eq!(wait(&mut buckets, 1, 10, ms(3_600_000)), ms(0));
        assert_eq!(wait(&mut buckets, 1, 1, ms(3_600_000)), ms(100));
    }

    #[test]
    fn take_with_large_burst_gets_more_than_the_rate() {
        let mut buckets = Buckets::new(NonZeroU32::new(10).unwrap(), 50);
        assert_eq!(wait(&mut buckets, 1, 50, ms(0)), ms(0));
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(100));
        assert_eq!(wait(&mut buckets, 1, 50, ms(60_000)), ms(0));
        let refused = buckets.take(ip(1), 51, ms(60_000), LONG).unwrap_err();
        assert_eq!(refused.to_string(), "rate (51) exceeds burst size (50)");
    }

    #[test]
    fn take_from_different_sources_uses_different_buckets() {
        let mut buckets = each_second(1);
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(0));
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(1_000));
        assert_eq!(wait(&mut buckets, 2, 1, ms(0)), ms(0));
    }

    #[test]
    fn take_more_than_a_burst_is_refused_and_takes_nothing() {
        let mut buckets = each_second(500);
        let refused = buckets.take(ip(1), 501, ms(0), LONG).unwrap_err();
        assert_eq!(refused.to_string(), "rate (501) exceeds burst size (500)");
        assert_eq!(wait(&mut buckets, 1, 500, ms(0)), ms(0));
        assert!(buckets.take(ip(1), usize::MAX, ms(0), LONG).is_err());
    }

    #[test]
    fn take_after_the_deadline_is_refused_and_takes_nothing() {
        let mut buckets = each_second(1);
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(0));
        let refused = buckets.take(ip(1), 1, ms(0), ms(999)).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "rate: Wait(n=1) would exceed context deadline"
        );
        assert_eq!(
            refused,
            Refused::TooLate {
                count: 1,
                wait: ms(1_000)
            }
        );
        assert_eq!(
            buckets.take(ip(1), 1, ms(0), ms(1_000)).unwrap().wait,
            ms(1_000)
        );
    }

    #[test]
    fn give_back_returns_tokens_to_the_next_caller() {
        let mut buckets = each_second(1);
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(0));
        let reservation = buckets.take(ip(1), 1, ms(0), LONG).unwrap();
        buckets.give_back(reservation);
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(1_000));
        // The wait of a later caller does not change, and the returned token is lost.
        let first = buckets.take(ip(1), 1, ms(0), LONG).unwrap();
        let second = buckets.take(ip(1), 1, ms(0), LONG).unwrap();
        assert_eq!((first.wait, second.wait), (ms(2_000), ms(3_000)));
        buckets.give_back(first);
        assert_eq!(wait(&mut buckets, 1, 1, ms(0)), ms(4_000));
        // Tokens of a deleted bucket need no return.
        let reservation = buckets.take(ip(2), 1, ms(0), LONG).unwrap();
        buckets.by_source.clear();
        buckets.give_back(reservation);
        assert!(buckets.by_source.is_empty());
    }

    #[test]
    fn sweep_deletes_only_full_buckets() {
        let mut buckets = each_second(1);
        for source in 0..2_000 {
            wait(&mut buckets, source, 1, ms(0));
        }
        assert_eq!(buckets.by_source.len(), 2_000, "none is full yet");
        // Bucket 7 needs more than a minute to be full.
        for _ in 0..100 {
            wait(&mut buckets, 7, 1, ms(500));
        }
        wait(&mut buckets, 5_000, 1, ms(61_000));
        assert_eq!(buckets.by_source.len(), 2);
        assert!(wait(&mut buckets, 7, 1, ms(61_000)) > ms(30_000));
    }

    #[test]
    fn sweep_with_many_sources_keeps_only_recent_ones() {
        let mut buckets = each_second(1);
        for source in 0..100_000_u32 {
            // Four per millisecond: 4,000 in the second that a bucket needs to refill.
            wait(&mut buckets, source, 1, ms(u64::from(source) / 4));
            assert!(
                buckets.by_source.len() <= 8_002,
                "{}",
                buckets.by_source.len()
            );
        }
    }

    #[test]
    fn try_take_a_second_after_too_many_sources_uses_own_buckets() {
        let mut buckets = each_second(1);
        buckets.sources_max = 3;
        assert!((1..=4).all(|source| buckets.try_take(ip(source), ms(0))));
        assert!((5..=7).all(|source| buckets.try_take(ip(source), ms(1_000))));
    }

    #[test]
    fn take_beyond_the_limit_of_sources_uses_a_shared_bucket() {
        let mut buckets = each_second(1);
        buckets.sources_max = 3;
        for source in 1..=3 {
            assert_eq!(wait(&mut buckets, source, 1, ms(0)), ms(0));
        }
        assert_eq!(
            wait(&mut buckets, 4, 1, ms(0)),
            ms(0),
            "the first further source"
        );
        assert_eq!(
            wait(&mut buckets, 5, 1, ms(0)),
            ms(1_000),
            "shares its bucket"
        );
        assert_eq!(buckets.by_source.len(), 4);
        assert_eq!(wait(&mut buckets, 3, 1, ms(0)), ms(1_000), "keeps its own");
    }
}
