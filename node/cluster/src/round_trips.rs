//! Detects a member that answers much more slowly than usual. A link that is always slow is normal.

use std::time::Duration;

/// The usual round trip is the shortest of this period and the one before.
const PERIOD: Duration = Duration::from_secs(600);
/// A round trip is slow if it takes twice the usual time and this much more.
const MARGIN: Duration = Duration::from_millis(100);
/// A member is slow if most of this many round trips were.
const RECENT: usize = 5;

/// The round trips of status requests to one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundTrips {
    recent: [Duration; RECENT],
    /// Boot time at which the current period began.
    period_start: Duration,
    /// Of the current period and the one before.
    shortest: [Option<Duration>; 2],
}

impl RoundTrips {
    /// Records one that ended at the boot time `now`.
    pub(super) fn record(&mut self, took: Duration, now: Duration) {
        if now.saturating_sub(self.period_start) >= PERIOD {
            (self.period_start, self.shortest) = (now, [None, self.shortest[0]]);
        }
        self.shortest[0] = Some(self.shortest[0].map_or(took, |shortest| shortest.min(took)));
        self.recent.rotate_right(1);
        self.recent[0] = took;
    }

    /// The median of the recent round trips and the usual one, if the member is slow.
    pub(super) fn slowdown(&self) -> Option<(Duration, Duration)> {
        let usual = self.shortest.into_iter().flatten().min()?;
        let mut recent = self.recent;
        recent.sort();
        let median = recent[RECENT / 2];
        (median > 2 * usual + MARGIN).then_some((median, usual))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a member is slow after round trips of these milliseconds, one a second.
    fn is_slow(milliseconds: impl IntoIterator<Item = u64>) -> bool {
        let mut trips = RoundTrips::default();
        for (second, took) in (0..).zip(milliseconds) {
            trips.record(Duration::from_millis(took), Duration::from_secs(second));
        }
        trips.slowdown().is_some()
    }

    #[test]
    fn slowdown_needs_most_recent_round_trips_to_be_slower_than_usual() {
        assert!(!is_slow([900, 300, 300, 310, 305]), "a far member");
        assert!(!is_slow([1, 1, 900, 1, 900, 1]), "outliers");
        assert!(is_slow([1, 1, 150, 1, 150, 150]));
        assert!(!is_slow([1, 150, 150, 150, 1, 1, 1]), "recovered");
        let moved = |seconds| [1].into_iter().chain(std::iter::repeat_n(300, seconds));
        assert!(is_slow(moved(600)) && !is_slow(moved(1_200)));
    }
}
