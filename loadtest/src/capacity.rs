//! Searches for the highest rate that meets an objective.

/// The search ends when the lowest failing rate is less than this factor above the highest passing
/// one.
const CLOSE: f64 = 1.06;
/// Factor between two rates until one passes and one fails.
const STEP: f64 = 2.0;
/// Operations a second.
const RATE_MIN: f64 = 0.5;
const RATE_MAX: f64 = 1e6;

/// A binary search for the highest rate.
#[derive(Debug, Clone, Default)]
pub struct Search {
    kept: Option<f64>,
    broken: Option<f64>,
}

impl Search {
    /// Records whether the objective was met at a rate.
    pub fn note(&mut self, rate: f64, is_kept: bool) {
        if is_kept {
            self.kept = Some(self.kept.map_or(rate, |kept| kept.max(rate)));
        } else {
            self.broken = Some(self.broken.map_or(rate, |broken| broken.min(rate)));
        }
    }

    /// The next rate to measure, starting with `start`. `None` when the limit is known or out of
    /// range.
    pub fn next(&self, start: f64) -> Option<f64> {
        match (self.kept, self.broken) {
            (None, None) => Some(start),
            (Some(kept), None) => Some(kept * STEP).filter(|rate| *rate <= RATE_MAX),
            (None, Some(broken)) => Some(broken / STEP).filter(|rate| *rate >= RATE_MIN),
            (Some(kept), Some(broken)) => (broken > kept * CLOSE).then(|| (kept * broken).sqrt()),
        }
    }

    /// The highest rate that met the objective.
    pub fn kept(&self) -> Option<f64> {
        self.kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a search whose true limit is `limit`. Returns the result and the number of steps.
    fn search(start: f64, limit: f64) -> (Option<f64>, usize) {
        let (mut search, mut tries) = (Search::default(), 0);
        while let Some(rate) = search.next(start) {
            search.note(rate, rate <= limit);
            tries += 1;
            assert!(tries < 50, "it does not end");
        }
        (search.kept(), tries)
    }

    #[test]
    fn search_finds_the_limit_from_below_and_from_above() {
        for (start, limit) in [(100.0, 1234.0), (100.0, 7.0), (100.0, 100.0), (50.0, 49.9)] {
            let (found, tries) = search(start, limit);
            let found = found.expect("there is one");
            assert!(
                found <= limit && found * CLOSE >= limit,
                "{found} for {limit}"
            );
            assert!(tries <= 12, "{tries} tries for {limit}");
        }
    }

    #[test]
    fn search_without_a_limit_ends() {
        assert_eq!(search(100.0, 0.0).0, None);
        assert!(search(100.0, f64::INFINITY).0.expect("there is one") > RATE_MAX / STEP);
    }
}
