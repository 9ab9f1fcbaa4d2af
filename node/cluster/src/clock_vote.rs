//! Decides which time counts, from the clocks of the voters.
//!
//! It is the median. An even number of clocks has two in the middle, and one of them can be wrong. So
//! each voter also reports the last agreed time, advanced by its boot clock. The clock that has run on
//! from there wins.

use chancery_raft_store::apply::clock::AGREE_WITHIN_MS;

use super::member_conditions::CLOCK_WITHIN_MS;

/// What a voter reports, in milliseconds, minus this node's boot time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) clock: i64,
    /// `None` if it has seen no agreement since its start.
    pub(super) agreed: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// This time counts.
    Agreed(i64),
    /// Two clocks are drifting apart. The slower one counts while they are close, but that does not
    /// make it the right one.
    Close(i64),
    /// Two clocks are far apart, and either could be right.
    Tied,
}

/// `None` unless a majority of the `voters` has reported.
pub(super) fn decide(mut readings: Vec<Reading>, voters: usize) -> Option<Verdict> {
    let count = readings.len();
    if count * 2 <= voters {
        return None;
    }
    readings.sort_unstable_by_key(|reading| reading.clock);
    let (slow, fast) = (readings[(count - 1) / 2].clock, readings[count / 2].clock);
    if slow.abs_diff(fast) <= CLOCK_WITHIN_MS {
        return Some(Verdict::Agreed(slow));
    }
    let is_steady = |one: i64, other: i64| {
        let mut agreed = readings.iter().filter_map(|reading| reading.agreed);
        agreed.any(|at| at.abs_diff(one) <= at.abs_diff(other).min(AGREE_WITHIN_MS))
    };
    Some(match (is_steady(slow, fast), is_steady(fast, slow)) {
        (true, false) => Verdict::Agreed(slow),
        (false, true) => Verdict::Agreed(fast),
        _ if slow.abs_diff(fast) > AGREE_WITHIN_MS => Verdict::Tied,
        (true, true) => Verdict::Close(slow),
        (false, false) => Verdict::Agreed(slow),
    })
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Agreed, Close, Tied};
    use super::*;

    fn decided(readings: &[(i64, Option<i64>)], voters: usize) -> Option<Verdict> {
        let readings = readings
            .iter()
            .map(|&(clock, agreed)| Reading { clock, agreed });
        decide(readings.collect(), voters)
    }

    #[test]
    fn decide_odd_number_of_clocks_returns_the_median() {
        assert_eq!(decided(&[(9_000, Some(0))], 1), Some(Agreed(9_000)));
        assert_eq!(decided(&[(0, None)], 3), None);
        let moved = [0, 9_000, 8_000].map(|clock| (clock, Some(0)));
        assert_eq!(decided(&moved, 3), Some(Agreed(8_000)));
        let two_wrong = [0, 1, 2, 90_000, 80_000].map(|clock| (clock, None));
        assert_eq!(decided(&two_wrong, 5), Some(Agreed(2)));
    }

    #[test]
    fn decide_two_clocks_prefers_the_steady_one() {
        for wrong in [-7_200_000, -3_000, 3_000, 7_200_000] {
            // Either node may have restarted.
            for agreed in [(Some(0), Some(40)), (Some(0), None), (None, Some(0))] {
                assert_eq!(
                    decided(&[(0, agreed.0), (wrong, agreed.1)], 3),
                    Some(Agreed(0))
                );
            }
        }
    }

    #[test]
    fn decide_both_or_neither_steady_is_a_tie_unless_they_are_close() {
        let neither = |other| decided(&[(0, None), (other, None)], 3);
        let both = |other| decided(&[(0, Some(0)), (other, Some(other))], 3);
        assert_eq!(neither(-5_000), Some(Agreed(-5_000)));
        assert_eq!(both(-5_000), Some(Close(-5_000)));
        assert_eq!([neither(-5_001), both(5_001)], [Some(Tied); 2]);
    }
}
