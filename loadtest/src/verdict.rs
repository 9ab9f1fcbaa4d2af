//! Finds the problems of a measurement and sorts them by severity. The exit code is that of the
//! first.

use serde::{Deserialize, Serialize};

use crate::fault::Kind;

/// Tolerated part of missing or failed operations.
const TOLERANCE: f64 = 0.05;
/// Tolerated part of operations with expired credentials. Normally there are none.
const EXPIRED: f64 = 0.01;

/// Why a measurement is invalid, sorted by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Problem {
    /// A signal ended the measurement early.
    Stopped,
    /// Servers did not answer.
    Unreachable,
    /// Credentials had expired.
    Expired,
    /// At least half of the agents were refused.
    Refused,
    /// Operations failed for other reasons.
    Failing,
    /// The requested rate was not reached.
    Missed,
    /// A command of `--exec` failed, so the servers were not disturbed as requested.
    Spared,
    /// An objective was not met.
    Unmet,
}

/// The problems and warnings of a measurement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// Sorted by severity, one line each.
    pub problems: Vec<(Problem, String)>,
    /// What limits the meaning of the figures.
    pub warnings: Vec<String>,
}

/// The input of a verdict.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Operations that were due in the measured period.
    pub due: u64,
    /// Whether no operation ended in that period, neither with success nor with an error.
    pub is_silent: bool,
    /// Number of failures by kind, with the first message of each.
    pub failures: Vec<(Kind, u64, String)>,
    /// Agents with at least one operation.
    pub agents: usize,
    /// Agents that were refused at least as often as they succeeded.
    pub agents_refused: usize,
    /// Requested and reached rate; `None` for a wave.
    pub rate: Option<Rate>,
    /// Commands that failed, with the reason.
    pub commands_failed: Vec<String>,
}

/// A requested and a reached rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    /// Operations a second that were due.
    pub due: f64,
    /// Operations a second that succeeded in time.
    pub reached: f64,
    /// Allowed difference, because some operations are always in progress.
    pub under_way: f64,
    /// Whether the rate was requested on the command line.
    pub is_given: bool,
}

impl Problem {
    /// Exit code of the program.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Stopped => 1,
            Self::Unreachable => 3,
            Self::Expired => 4,
            Self::Refused => 5,
            Self::Failing => 6,
            Self::Missed => 7,
            Self::Spared => 8,
            Self::Unmet => 9,
        }
    }

    /// The problem for a failure before the measurement, if there is one.
    pub fn of(kind: Kind) -> Option<Self> {
        match kind {
            Kind::Unreachable => Some(Self::Unreachable),
            Kind::Expired => Some(Self::Expired),
            Kind::Refused | Kind::Limited => Some(Self::Refused),
            Kind::NotBegun | Kind::Invalid | Kind::Other => None,
        }
    }
}

impl Verdict {
    /// Evaluates a measurement.
    pub fn of(facts: &Facts) -> Self {
        let part = |count: u64| count as f64 / facts.due.max(1) as f64;
        let of = |kind: Kind| {
            let mut of_kind = facts.failures.iter().filter(|(other, ..)| *other == kind);
            let count: u64 = of_kind.clone().map(|(_, count, _)| count).sum();
            (
                part(count),
                of_kind.next().map_or("", |(.., message)| message),
            )
        };
        let percent = |part: f64| format!("{:.1} %", part * 100.0);
        let mut problems = Vec::new();
        if facts.is_silent {
            let text =
                "the servers sent no response during the measurement; check whether they hang";
            problems.push((Problem::Unreachable, text.to_owned()));
        }
        let (unreachable, message) = of(Kind::Unreachable);
        if unreachable > TOLERANCE {
            let text = format!(
                "servers did not answer {} of the operations: {message}",
                percent(unreachable)
            );
            problems.push((Problem::Unreachable, text));
        }
        let (expired, message) = of(Kind::Expired);
        if expired > EXPIRED {
            let text = format!(
                "credentials had expired in {} of the operations: {message}",
                percent(expired)
            );
            problems.push((Problem::Expired, text));
        }
        if facts.agents_refused * 2 >= facts.agents.max(1) {
            let refusals = facts.failures.iter().filter(|(kind, ..)| kind.is_refusal());
            let most = refusals.max_by_key(|(_, count, _)| count);
            let (by, message) = match most {
                Some((Kind::Limited, _, message)) => {
                    (" by a limit of the server", message.as_str())
                }
                most => ("", most.map_or("", |(.., message)| message)),
            };
            let text = format!(
                "{} of {} agents were refused{by}: {message}",
                facts.agents_refused, facts.agents
            );
            problems.push((Problem::Refused, text));
        }
        // Operations that did not start are reported as a missed rate.
        let reported: Vec<_> = problems.iter().map(|(problem, _)| *problem).collect();
        let is_reported =
            |kind| Problem::of(kind).is_some_and(|problem| reported.contains(&problem));
        let failures = facts
            .failures
            .iter()
            .filter(|(kind, ..)| *kind != Kind::NotBegun && !is_reported(*kind));
        let failed: u64 = failures.clone().map(|(_, count, _)| count).sum();
        if part(failed) > TOLERANCE {
            let most = failures.max_by_key(|(_, count, _)| count);
            let message = most.map_or("", |(.., message)| message);
            problems.push((
                Problem::Failing,
                format!(
                    "{} of the operations failed: {message}",
                    percent(part(failed))
                ),
            ));
        }
        // Only a sample of the credentials is verified, so there is no tolerance.
        let (invalid, message) = of(Kind::Invalid);
        if invalid > 0.0 {
            problems.push((Problem::Failing, message.to_owned()));
        }
        let mut warnings = Vec::new();
        if let Some(rate) = facts.rate
            && rate.reached + rate.under_way < rate.due * (1.0 - TOLERANCE)
        {
            let text = format!(
                "{:.1} operations a second were asked for, {:.1} were done",
                rate.due, rate.reached
            );
            match rate.is_given {
                true => problems.push((Problem::Missed, format!("the rate was missed: {text}"))),
                false => warnings.push(format!("the rate of the scenario was missed: {text}")),
            }
        }
        let spared = facts.commands_failed.iter().cloned();
        problems.extend(spared.map(|text| (Problem::Spared, text)));
        problems.sort_by_key(|(problem, _)| *problem);
        Self { problems, warnings }
    }

    /// Exit code of the program: that of the most severe problem.
    pub fn exit_code(&self) -> u8 {
        self.problems
            .first()
            .map_or(0, |(problem, _)| problem.exit_code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(failures: &[(Kind, u64)]) -> Facts {
        let message = |(kind, count): &(Kind, u64)| (*kind, *count, format!("said {kind:?}"));
        Facts {
            due: 1000,
            failures: failures.iter().map(message).collect(),
            agents: 10,
            ..Facts::default()
        }
    }

    fn problems(facts: &Facts) -> Vec<Problem> {
        let problems = Verdict::of(facts).problems;
        problems.into_iter().map(|(problem, _)| problem).collect()
    }

    #[test]
    fn verdict_orders_problems_by_severity() {
        let rate = Rate {
            due: 100.0,
            reached: 50.0,
            under_way: 0.0,
            is_given: true,
        };
        let all = Facts {
            agents_refused: 5,
            rate: Some(rate),
            ..facts(&[
                (Kind::Refused, 300),
                (Kind::Expired, 20),
                (Kind::Unreachable, 100),
            ])
        };
        use Problem::{Expired, Missed, Refused, Unreachable};
        assert_eq!(problems(&all), [Unreachable, Expired, Refused, Missed]);
        let verdict = Verdict::of(&all);
        assert_eq!(verdict.exit_code(), Unreachable.exit_code());
        assert!(
            verdict.problems[0].1.contains("10.0 %")
                && verdict.problems[0].1.contains("said Unreachable")
        );
    }

    #[test]
    fn verdict_without_any_response_is_unreachable() {
        let silent = Facts {
            is_silent: true,
            rate: Some(Rate {
                due: 100.0,
                reached: 0.0,
                under_way: 0.0,
                is_given: true,
            }),
            ..facts(&[(Kind::NotBegun, 1000)])
        };
        assert_eq!(problems(&silent), [Problem::Unreachable, Problem::Missed]);
    }

    #[test]
    fn verdict_reports_failures_above_the_tolerance() {
        assert_eq!(
            problems(&facts(&[(Kind::Other, 50), (Kind::Expired, 0)])),
            []
        );
        assert_eq!(Verdict::of(&facts(&[])).exit_code(), 0);
        assert_eq!(problems(&facts(&[(Kind::Other, 51)])), [Problem::Failing]);
        assert_eq!(
            problems(&Facts {
                agents_refused: 4,
                ..facts(&[(Kind::Refused, 40)])
            }),
            []
        );
    }

    #[test]
    fn verdict_reports_a_few_severe_and_many_other_failures() {
        let mixed = facts(&[(Kind::Expired, 11), (Kind::Other, 800)]);
        assert_eq!(problems(&mixed), [Problem::Expired, Problem::Failing]);
    }

    #[test]
    fn verdict_on_one_invalid_credential_is_failing() {
        assert_eq!(problems(&facts(&[(Kind::Invalid, 1)])), [Problem::Failing]);
    }

    #[test]
    fn verdict_on_a_failed_command_is_spared() {
        let spared = Facts {
            commands_failed: vec!["`kill` failed: exit status: 2".into()],
            ..facts(&[])
        };
        assert_eq!(problems(&spared), [Problem::Spared]);
    }

    #[test]
    fn verdict_names_the_most_frequent_refusal() {
        let refused = |denied, limited| {
            let facts = Facts {
                agents_refused: 5,
                ..facts(&[(Kind::Refused, denied), (Kind::Limited, limited)])
            };
            let (problem, text) = Verdict::of(&facts).problems.remove(0);
            assert_eq!(problem, Problem::Refused);
            text
        };
        assert_eq!(refused(300, 2), "5 of 10 agents were refused: said Refused");
        assert_eq!(
            refused(2, 300),
            "5 of 10 agents were refused by a limit of the server: said Limited"
        );
    }

    #[test]
    fn verdict_on_a_missed_rate_is_a_problem_only_if_it_was_requested() {
        let missed = |reached, under_way, is_given| {
            let rate = Rate {
                due: 100.0,
                reached,
                under_way,
                is_given,
            };
            Verdict::of(&Facts {
                rate: Some(rate),
                ..facts(&[])
            })
        };
        assert_eq!(missed(95.5, 0.0, true).exit_code(), 0);
        assert_eq!(
            missed(94.0, 0.0, true).exit_code(),
            Problem::Missed.exit_code()
        );
        assert_eq!(missed(94.0, 2.0, true).exit_code(), 0);
        let default = missed(94.0, 0.0, false);
        assert_eq!((default.exit_code(), default.warnings.len()), (0, 1));
    }
}
