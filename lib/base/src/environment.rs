//! Time and random bytes.
//!
//! All crates get time and random bytes from here, so that tests and the simulation can control
//! both. Clippy's `disallowed-methods` forbids the system's functions elsewhere.
//!
//! There are two clocks: wall time for dates in certificates and tokens, and boot time for ages.
//! Random bytes come from aws-lc-rs, which also generates the keys.

use std::time::{Duration, Instant};

use aws_lc_rs::rand::SystemRandom;
use uuid::Builder;

/// The longest time that `span` on another machine's clock can take on this one.
///
/// Assumes that each clock runs at most 10 % too fast or too slow, the most by which Linux adjusts
/// a clock: 1.1 / 0.9, rounded up. Only reports about other nodes depend on this, never the safety
/// of Raft.
pub fn with_clock_drift(span: Duration) -> Duration {
    span.saturating_add(span / 4)
}

/// Time until the next whole multiple of `period` since boot.
///
/// Background tasks wait this long, so that they all wake an idle process at the same time.
pub fn until_next(clock: &dyn Clock, period: Duration) -> Duration {
    let into = clock.boottime().as_nanos() % period.as_nanos().max(1);
    period.saturating_sub(Duration::from_nanos(u64::try_from(into).unwrap_or(0)))
}

/// Sleeps until the next whole multiple of `period` since boot; see [`until_next`].
pub async fn next_tick(period: Duration) {
    tokio::time::sleep(until_next(&SystemClock, period)).await;
}

/// Ticks at whole multiples of `period` since boot; see [`until_next`].
pub fn ticks(clock: &dyn Clock, period: Duration) -> tokio::time::Interval {
    let first = tokio::time::Instant::now() + until_next(clock, period);
    let mut ticks = tokio::time::interval_at(first, period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    ticks
}

/// Wall time and boot time.
pub trait Clock: std::fmt::Debug + Send + Sync + 'static {
    /// Milliseconds since the Unix epoch. It can jump in both directions, so use it only for dates,
    /// not for ages.
    fn now_unix_ms(&self) -> i64;

    /// Time since boot, including suspended time (`CLOCK_BOOTTIME`). It never decreases. Use it for
    /// ages: a machine that was suspended has old state.
    fn boottime(&self) -> Duration;
}

/// The operating system's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[allow(
        clippy::disallowed_methods,
        reason = "the one place that asks for wall time"
    )]
    fn now_unix_ms(&self) -> i64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
        let ms = now
            .tv_sec
            .saturating_mul(1_000)
            .saturating_add(now.tv_nsec / 1_000_000);
        #[cfg(feature = "faults")]
        let ms = ms
            .saturating_add(fault_ms(&[&std::process::id().to_string(), "all"]))
            .saturating_add(fault_ms(&["skipped"]));
        ms
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the one place that asks for boot time"
    )]
    fn boottime(&self) -> Duration {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        // Both fields are never negative on this clock. If they were, state would only look older,
        // which is safe.
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        #[cfg(feature = "faults")]
        let seconds = seconds.saturating_add_signed(fault_ms(&["skipped"]) / 1_000);
        Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or(0))
    }
}

/// Fault for tests: the milliseconds in the first of these files in `CHANCERY_FAULT_CLOCK_DIR`. The file
/// named by the process ID, or else `all`, has the error of the date. `skipped` has time that passes on
/// both clocks. They are read at each call, so a test can make the clocks jump.
#[cfg(feature = "faults")]
fn fault_ms(files: &[&str]) -> i64 {
    static DIR: std::sync::OnceLock<Option<std::path::PathBuf>> = std::sync::OnceLock::new();
    let dir = DIR.get_or_init(|| std::env::var_os("CHANCERY_FAULT_CLOCK_DIR").map(Into::into));
    let Some(dir) = dir else { return 0 };
    files
        .iter()
        .find_map(|name| {
            std::fs::read_to_string(dir.join(name))
                .ok()?
                .trim()
                .parse()
                .ok()
        })
        .unwrap_or(0)
}

/// Seconds since the Unix epoch: for dates in certificates and tokens.
pub fn now() -> i64 {
    SystemClock.now_unix_ms().div_euclid(1_000)
}

/// Microseconds since the Unix epoch, only for the log.
#[allow(
    clippy::disallowed_methods,
    reason = "the one place that asks for wall time"
)]
pub fn now_unix_us() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
    now.tv_sec
        .saturating_mul(1_000_000)
        .saturating_add(now.tv_nsec / 1_000)
}

/// The monotonic clock, which stops while the machine is suspended. For timeouts within the
/// process.
#[allow(
    clippy::disallowed_methods,
    reason = "the one place that asks for monotonic time"
)]
pub fn instant() -> Instant {
    Instant::now()
}

/// Measures how long something takes. For metrics, not for decisions.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts measuring.
    pub fn start() -> Self {
        Self(instant())
    }

    /// Time since the start.
    #[allow(
        clippy::disallowed_methods,
        reason = "the one place that asks for monotonic time"
    )]
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// `N` random bytes from aws-lc-rs.
#[allow(
    clippy::disallowed_methods,
    reason = "the one place that asks for random bytes"
)]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)
        .expect("aws-lc aborts the process rather than report a failed generator");
    bytes
}

/// The same generator, for functions of aws-lc-rs that take one.
#[allow(
    clippy::disallowed_methods,
    reason = "the one place that asks for random bytes"
)]
pub fn generator() -> SystemRandom {
    SystemRandom::new()
}

/// A random number from 0 to 1, to spread the requests of many processes over time.
pub fn fraction() -> f64 {
    f64::from(u32::from_le_bytes(random())) / f64::from(u32::MAX)
}

/// A serial number for a certificate: 128 random bits, big-endian, never zero. RFC 5280 §4.1.2.2
/// requires a positive number of at most 20 octets; the encoder adds a zero octet if the first bit
/// is set.
pub fn random_serial() -> [u8; 16] {
    loop {
        let serial = random();
        if serial != [0; 16] {
            return serial;
        }
    }
}

/// A random UUID (RFC 9562 §5.4), lower case with hyphens.
pub fn uuid_v4() -> String {
    Builder::from_random_bytes(random()).into_uuid().to_string()
}

/// Clocks for tests.
#[cfg(any(test, feature = "testing"))]
pub mod testing {
    use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
    use std::time::Duration;

    use super::Clock;

    /// A clock that only [`ManualClock::advance`] moves.
    #[derive(Debug)]
    pub struct ManualClock {
        unix_ms: AtomicI64,
        boot_ms: AtomicU64,
    }

    impl ManualClock {
        /// Creates a clock with this wall time, and boot time 0.
        pub fn at_unix_ms(unix_ms: i64) -> Self {
            Self {
                unix_ms: AtomicI64::new(unix_ms),
                boot_ms: AtomicU64::new(0),
            }
        }

        /// Moves both clocks forward.
        pub fn advance(&self, by: Duration) {
            let ms = u64::try_from(by.as_millis()).expect("a test advances less than an age");
            self.boot_ms.fetch_add(ms, Ordering::SeqCst);
            let signed = i64::try_from(ms).expect("a test advances less than an age");
            self.unix_ms.fetch_add(signed, Ordering::SeqCst);
        }
    }

    impl Clock for ManualClock {
        fn now_unix_ms(&self) -> i64 {
            self.unix_ms.load(Ordering::SeqCst)
        }

        fn boottime(&self) -> Duration {
            Duration::from_millis(self.boot_ms.load(Ordering::SeqCst))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::testing::ManualClock;
    use super::*;

    #[test]
    fn boottime_never_decreases_and_has_a_fine_resolution() {
        let first = SystemClock.boottime();
        let mut last = first;
        for _ in 0..1_000 {
            let next = SystemClock.boottime();
            assert!(next >= last);
            last = next;
        }
        assert!(last > first, "1,000 readings within one tick of the clock");
        assert!(last - first < Duration::from_secs(10));
    }

    #[test]
    fn until_next_ends_at_whole_multiples_of_the_period_since_boot() {
        let clock = ManualClock::at_unix_ms(0);
        let until = |clock: &ManualClock| until_next(clock, Duration::from_millis(500));
        assert_eq!(until(&clock), Duration::from_millis(500), "not at once");
        clock.advance(Duration::from_millis(1_200));
        assert_eq!(until(&clock), Duration::from_millis(300));
        clock.advance(Duration::from_millis(299));
        assert_eq!(until(&clock), Duration::from_millis(1));
    }

    #[test]
    fn now_unix_ms_returns_milliseconds() {
        // 2024-01-01 and 2100-01-01.
        let now = SystemClock.now_unix_ms();
        assert!(
            (1_704_067_200_000..4_102_444_800_000).contains(&now),
            "{now}"
        );
    }

    #[test]
    fn random_serial_is_unique_and_uses_all_bits() {
        let serials: BTreeSet<_> = (0..1_000).map(|_| random_serial()).collect();
        assert_eq!(serials.len(), 1_000);
        assert!(!serials.contains(&[0; 16]));
        // Every bit is random.
        for bit in 0..128 {
            let set = serials
                .iter()
                .filter(|s| s[bit / 8] >> (bit % 8) & 1 == 1)
                .count();
            assert!(
                (300..700).contains(&set),
                "bit {bit} set {set} times of 1,000"
            );
        }
    }

    #[test]
    fn uuid_v4_has_the_format_of_version_4() {
        let id = uuid_v4();
        assert_eq!(id.len(), 36);
        assert_eq!(id.as_bytes()[14], b'4');
        assert!(matches!(id.as_bytes()[19], b'8' | b'9' | b'a' | b'b'));
        assert_eq!(id, id.to_lowercase());
        assert_ne!(id, uuid_v4());
    }
}
