//! Where the counters of a new epoch begin.
//!
//! A backup can be restored many times, and no restore knows of the others. So counters continue at
//! the Unix time in microseconds. No counter grows by a million a second, so that time is above
//! every number of every earlier epoch. JSON numbers are exact up to the year 2255.

use super::EpochParameters;

/// How far a counter skips ahead at least if the clock cannot be used: more than any cluster writes
/// between a backup and its restore.
pub const GAP: u64 = 1 << 40;

/// The source of an epoch's first numbers.
pub(super) struct Numbers {
    /// Unix microseconds; 0 if the clock is behind the time of the state.
    now: u64,
    /// Below [`GAP`], and different in each epoch.
    offset: u64,
}

impl Numbers {
    /// `state_ms` is the cluster clock of the state from which the epoch begins.
    pub(super) fn of(beginning: &EpochParameters, state_ms: i64) -> Self {
        Self::new(beginning.now_ms, state_ms, &beginning.cluster_id)
    }

    fn new(now_ms: i64, state_ms: i64, cluster_id: &str) -> Self {
        let now_ms = u64::try_from(now_ms).ok().filter(|_| now_ms >= state_ms);
        Self {
            now: now_ms.unwrap_or(0).saturating_mul(1_000),
            // The cluster id is random.
            offset: u64::from(crc32fast::hash(cluster_id.as_bytes())) * (GAP >> u32::BITS),
        }
    }

    /// The first number of a counter that is at `number` in the state; `None` if it overflows.
    pub(super) fn after(&self, number: u64) -> Option<u64> {
        if self.now > number {
            return Some(self.now);
        }
        // This clock or an earlier one is wrong. A random distance keeps two restores apart.
        number.checked_add(GAP + self.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED_MS: i64 = 1_800_000_000_000;

    fn restored(number: u64, after_ms: i64, cluster_id: &str) -> u64 {
        let numbers = Numbers::new(SAVED_MS + after_ms, SAVED_MS, cluster_id);
        numbers.after(number).expect("no overflow")
    }

    #[test]
    fn after_later_restore_is_above_earlier_one() {
        let of_restored_cluster = restored(500, 0, "a") + 500;
        for saved in [500, of_restored_cluster] {
            let (first, second) = (restored(saved, 1_000, "b"), restored(saved, 2_000, "c"));
            assert!(saved < first && first + 1_000_000 <= second, "{saved}");
            assert!(second < 1 << 53);
        }
    }

    #[test]
    fn after_with_wrong_clock_differs_between_restores() {
        let ahead_of_clock = restored(500, 60_000, "a");
        for (saved, after_ms) in [(500, -1), (500, -2 * SAVED_MS), (ahead_of_clock, 0)] {
            let [first, second] = ["b", "c"].map(|id| restored(saved, after_ms, id));
            assert!(first.min(second) >= saved + GAP && first.abs_diff(second) > 1_000_000);
        }
    }
}
