//! Searches for the highest rate that meets an objective.

use crate::report::Limit;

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

/// The limits that the steps of a search met.
#[derive(Debug, Default)]
pub struct StepLimits {
    /// With the rate of each step.
    met: Vec<(f64, Limit)>,
    /// Why the search ended early.
    end: Option<&'static str>,
}

impl StepLimits {
    /// Records what limited the step with this rate. If it kept the objective, only a limit in the
    /// servers' configuration counts.
    pub fn note(&mut self, rate: f64, is_kept: bool, limit: Limit) {
        if !is_kept || matches!(limit, Limit::Setting(_)) {
            self.met.push((rate, limit));
        }
    }

    /// Records why the search ends early.
    pub fn end_search(&mut self, why: &'static str) {
        self.end = Some(why);
    }

    /// Returns the limit of the search, and the others with their lowest rates. A limit in the
    /// configuration comes first, because it also affects the following steps.
    pub fn conclude(mut self) -> (Limit, Vec<String>) {
        let is_setting = |limit: &Limit| matches!(limit, Limit::Setting(_));
        self.met.sort_by(|(a, of_a), (b, of_b)| {
            let settings_first = is_setting(of_b).cmp(&is_setting(of_a));
            settings_first.then(a.total_cmp(b))
        });
        let first = match (self.end, self.met.first()) {
            (Some(why), _) => Limit::Other(why),
            (None, Some((_, limit))) => limit.clone(),
            (None, None) => Limit::Other("the end of the search, before any rate failed"),
        };
        let mut named = vec![&first];
        let mut others = Vec::new();
        for (rate, limit) in &self.met {
            if !named.contains(&limit) {
                named.push(limit);
                others.push(format!("at {rate:.1} a second: {}", limit.text()));
            }
        }
        (first, others)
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
    fn conclude_names_the_limit_of_every_step_and_a_setting_first() {
        let setting = Limit::Setting("a rate limit".into());
        let conclude = |last: Limit| {
            let mut limits = StepLimits::default();
            limits.note(100.0, true, Limit::Other("the offered load"));
            limits.note(400.0, false, Limit::Capacity("processors"));
            limits.note(300.0, false, Limit::Other("waiting"));
            limits.note(280.0, false, Limit::Other("waiting"));
            limits.note(250.0, true, last);
            limits.conclude()
        };
        let (limit, others) = conclude(Limit::Other("the offered load"));
        assert_eq!(limit, Limit::Other("waiting"));
        assert_eq!(others, ["at 400.0 a second: processors"]);
        let (limit, others) = conclude(setting.clone());
        assert_eq!(limit, setting);
        assert_eq!(others[0], "at 280.0 a second: waiting");
    }

    #[test]
    fn search_without_a_limit_ends() {
        assert_eq!(search(100.0, 0.0).0, None);
        assert!(search(100.0, f64::INFINITY).0.expect("there is one") > RATE_MAX / STEP);
    }
}
