//! Pauses between attempts.

use std::time::Duration;

/// Exponential backoff: the range of the pause doubles after each failure, up to a maximum.
///
/// The caller chooses the jitter. With a random part of the range, agents that lost the same node
/// do not reconnect together.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    doublings: u32,
}

impl Backoff {
    /// A backoff whose range grows from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            doublings: 0,
        }
    }

    /// The next pause, as a `fraction` of its range: a random number from 0 to 1 for full jitter,
    /// or 1 for none.
    pub fn next(&mut self, fraction: f64) -> Duration {
        let range = self.doubled(self.doublings);
        self.doublings = self.doublings.saturating_add(1);
        range.mul_f64(fraction.clamp(0.0, 1.0))
    }

    /// Starts again with the first range, after a success.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }

    /// The first range, doubled `times` times, up to the maximum. For callers that count their
    /// failures themselves.
    pub fn doubled(&self, times: u32) -> Duration {
        let factor = 2_u32.saturating_pow(times);
        self.first.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn next_doubles_the_pause_until_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        let ranges: Vec<_> = (0..5).map(|_| backoff.next(1.0).as_secs()).collect();
        assert_eq!(ranges, [1, 2, 4, 5, 5]);
        assert_eq!(backoff.next(0.0), Duration::ZERO);
        backoff.reset();
        assert_eq!(backoff.next(0.5), SECOND / 2);
    }

    #[test]
    fn doubled_stays_at_the_maximum() {
        let backoff = Backoff::new(SECOND, 5 * SECOND);
        let ranges = [0, 1, 2, 3, 32, u32::MAX].map(|times| backoff.doubled(times).as_secs());
        assert_eq!(ranges, [1, 2, 4, 5, 5, 5]);
    }
}
