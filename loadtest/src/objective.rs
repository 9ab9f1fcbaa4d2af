//! Objectives for latency and errors (`--slo`).

use std::fmt;
use std::time::Duration;

use crate::report::{Report, Served, duration};
use crate::verdict::Problem;

/// An objective for a measurement.
#[derive(Debug, Clone, PartialEq)]
pub enum Objective {
    /// This percentile of the latency must not be longer. Failed operations count as slower than
    /// any other.
    Latency(Percentile, Duration),
    /// Largest part of the operations that may fail or not start, from 0 to 1.
    Errors(f64),
}

/// A percentile of the latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Percentile {
    /// 50 %.
    P50,
    /// 90 %.
    P90,
    /// 99 %.
    P99,
    /// 99.9 %.
    P999,
}

impl Objective {
    /// Parses `p99=50ms` or `errors=0.1%`.
    ///
    /// # Errors
    /// The text is invalid; the error has examples.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "{text:?} is not an objective such as p50=5ms, p90=10ms, p99=50ms, p99.9=1s or errors=0.1%"
            )
        };
        let (name, value) = text.split_once('=').ok_or_else(wrong)?;
        if name == "errors" {
            let part = value
                .strip_suffix('%')
                .and_then(|percent| percent.trim().parse::<f64>().ok());
            let part = part
                .filter(|percent| (0.0..100.0).contains(percent))
                .ok_or_else(wrong)?;
            return Ok(Self::Errors(part / 100.0));
        }
        let percentile = match name {
            "p50" => Percentile::P50,
            "p90" => Percentile::P90,
            "p99" => Percentile::P99,
            "p99.9" => Percentile::P999,
            _ => return Err(wrong()),
        };
        let limit = humantime::parse_duration(value).map_err(|_| wrong())?;
        Ok(Self::Latency(percentile, limit))
    }

    /// Whether a measurement meets the objective.
    pub fn is_kept(&self, served: &Served) -> bool {
        self.violation(served).is_none()
    }

    /// Adds a problem to the report for each objective that it does not meet. In a rollout, objectives
    /// apply to the agents' calls outside elections.
    pub fn judge(objectives: &[Self], report: &mut Report) {
        let rollout = report.rollout.as_ref();
        let served = rollout.map_or(report.served, |rollout| rollout.outside_elections);
        for objective in objectives {
            let is_met = objective.is_kept(&served);
            report.objectives.insert(objective.to_string(), is_met);
            if let Some(how) = objective.violation(&served) {
                let text = format!("the objective {objective} was not met: {how}");
                report.verdict.problems.push((Problem::Unmet, text));
            }
        }
    }

    /// What was measured, if that does not meet the objective.
    fn violation(&self, served: &Served) -> Option<String> {
        if served.due == 0 {
            return Some("no operation was due".to_owned());
        }
        let lost = served.due.saturating_sub(served.done);
        let losses = || {
            format!(
                "{lost} of {} operations failed or did not begin",
                served.due
            )
        };
        match self {
            Self::Latency(percentile, limit) => {
                let latency = match percentile {
                    Percentile::P50 => served.p50,
                    Percentile::P90 => served.p90,
                    Percentile::P99 => served.p99,
                    Percentile::P999 => served.p999,
                };
                let Some(ms) = latency else {
                    return Some(losses());
                };
                (ms > limit.as_secs_f64() * 1000.0).then(|| format!("it was {}", duration(ms)))
            }
            Self::Errors(part) => {
                (served.done == 0 || lost as f64 > part * served.due as f64).then(losses)
            }
        }
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latency(percentile, limit) => {
                let name = match percentile {
                    Percentile::P50 => "p50",
                    Percentile::P90 => "p90",
                    Percentile::P99 => "p99",
                    Percentile::P999 => "p99.9",
                };
                write!(f, "{name}={}", humantime::format_duration(*limit))
            }
            // Fewer digits hide the rounding error of the division.
            Self::Errors(part) => write!(f, "errors={}%", (part * 100.0) as f32),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_kept_counts_failed_and_missed_operations() {
        let served = Served {
            due: 1000,
            done: 985,
            not_begun: 10,
            p50: Some(2.0),
            p90: Some(5.0),
            ..Served::default()
        };
        let is_kept = |text| Objective::parse(text).expect("is one").is_kept(&served);
        assert!(is_kept("p90=5ms") && !is_kept("p90=4ms"));
        assert!(!is_kept("p99=1h"), "15 of 1,000 did not succeed");
        assert!(is_kept("errors=1.5%") && !is_kept("errors=1.4%"));
        let nothing = Objective::Errors(0.5).is_kept(&Served::default());
        assert!(!nothing, "nothing was done");
    }

    #[test]
    fn parse_of_objectives_accepts_units() {
        let p99 = Objective::parse("p99=50ms").expect("is one");
        assert_eq!(
            p99,
            Objective::Latency(Percentile::P99, Duration::from_millis(50))
        );
        assert_eq!(
            Objective::parse("errors=0.5%"),
            Ok(Objective::Errors(0.005))
        );
        for wrong in ["p99", "p98=5ms", "p99=5", "errors=1", "errors=200%"] {
            assert!(
                Objective::parse(wrong)
                    .expect_err(wrong)
                    .contains("p99=50ms"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn display_shows_the_objective_as_it_was_written() {
        for text in ["p99.9=1s", "p50=5ms", "errors=0.7%", "errors=0%"] {
            assert_eq!(Objective::parse(text).expect(text).to_string(), text);
        }
    }
}
