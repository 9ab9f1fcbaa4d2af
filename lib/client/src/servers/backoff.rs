//! Pauses between attempts.

use std::time::Duration;

/// Exponential backoff with full jitter: each pause is a random part of a range that doubles, so
/// that agents that lost the same node do not reconnect together.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    span: Duration,
}

impl Backoff {
    /// A backoff whose range grows from `first` to `max`.
    pub fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            span: first,
        }
    }

    /// The next pause; `fraction` is a random number from 0 to 1.
    pub fn next(&mut self, fraction: f64) -> Duration {
        let pause = self.span.mul_f64(fraction.clamp(0.0, 1.0));
        self.span = (self.span * 2).min(self.max);
        pause
    }

    /// Starts again with the first range, after a success.
    pub fn reset(&mut self) {
        self.span = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_doubles_the_pause_until_reset() {
        let second = Duration::from_secs(1);
        let mut backoff = Backoff::new(second, 5 * second);
        let spans: Vec<_> = (0..5).map(|_| backoff.next(1.0).as_secs()).collect();
        assert_eq!(spans, [1, 2, 4, 5, 5]);
        assert_eq!(backoff.next(0.0), Duration::ZERO);
        backoff.reset();
        assert_eq!(backoff.next(0.5), second / 2);
    }
}
