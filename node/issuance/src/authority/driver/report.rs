//! Reports rotations that fail or stall: in the log, in metrics and as conditions.

use chancery_conditions::catalogue::authorities::ROOT_KEY_LOST;
use std::time::Duration;

use chancery_cluster::time::ClockError;
use chancery_conditions::catalogue::authorities::{ROTATION_FAILING, ROTATION_OVERDUE};
use chancery_raft_store::model::AuthorityKind;
use chancery_telemetry::rfc3339;

use super::StepError;
use crate::authority::lasting::Lasting;
use crate::authority::plan::{self, Missing, Overdue, PlanInput, Step};

/// A problem that lasts this long is logged as a warning. At a start there is no leader and no token
/// for some seconds, and two nodes may take the same step.
const PROBLEM_LASTS: Duration = Duration::from_secs(10);
const WRONG_CLOCK: &str =
    "this node's clock is wrong, so it does not rotate authorities; correct its time source";

/// A step that failed.
pub(super) struct Problem {
    step: Step,
    why: String,
    /// It failed because of the quorum, the clock or another node. Those have their own conditions.
    is_of_cluster: bool,
}

impl Problem {
    pub(super) fn new(step: Step, error: &StepError) -> Self {
        Self {
            step,
            why: chancery_base::errors::chain(error),
            is_of_cluster: matches!(
                error,
                StepError::Write(_)
                    | StepError::NoQuorum(_)
                    | StepError::Clock(_)
                    | StepError::Refused(_)
            ),
        }
    }

    pub(super) fn of_upstream(step: Step, why: String) -> Self {
        Self {
            step,
            why,
            is_of_cluster: false,
        }
    }

    /// Subject and cause of its condition.
    fn condition(&self) -> Option<(String, String)> {
        let (kind, what) = match &self.step {
            _ if self.is_of_cluster => return None,
            Step::Begin { kind, .. } | Step::Make { kind, .. } => {
                (kind, format!("create a new {} authority", kind.title()))
            }
            Step::Prove { kind, id } => (kind, format!("use {} authority {id}", kind.title())),
            // The other steps only write to the log.
            _ => return None,
        };
        let cause = format!("this node cannot {what}: {}", self.why);
        Some((kind.title().to_owned(), cause))
    }
}

/// What the driver has reported so far. Times are boot times.
pub(super) struct Report {
    failing: Lasting,
    stalled: Lasting,
    lost_root: Lasting,
    failing_since: Option<Duration>,
    logged_problem: String,
    logged_warning: String,
}

impl Report {
    pub(super) fn new(started: Duration) -> Self {
        Self {
            failing: Lasting::new(&ROTATION_FAILING, started),
            stalled: Lasting::new(&ROTATION_OVERDUE, started),
            lost_root: Lasting::new(&ROOT_KEY_LOST, started),
            failing_since: None,
            logged_problem: String::new(),
            logged_warning: String::new(),
        }
    }

    /// Reports successors that are late.
    pub(super) fn progress(&mut self, input: &PlanInput, clock: Option<ClockError>, now: Duration) {
        let (mut overdue, mut stalled) = (Vec::new(), Vec::new());
        if let Some(ClockError::Wrong { .. } | ClockError::Tied) = clock {
            overdue.push(WRONG_CLOCK.to_owned());
        } else {
            for &kind in &input.kinds {
                let late = plan::overdue(input, kind);
                let left = plan::signs_until(input, kind).map(|end| end.saturating_sub(input.now));
                chancery_telemetry::authority(kind.as_str(), left.unwrap_or(0), late.is_some());
                overdue.extend(late.as_ref().map(|late| sentence(kind, late)));
                let late = late.or_else(|| plan::stalled(input, kind));
                stalled.extend(late.map(|late| (kind.title().to_owned(), sentence(kind, &late))));
            }
        }
        self.stalled.update(now, stalled);
        let lost = plan::lost_root(input).map(|root| {
            (
                String::new(),
                format!(
                    "the key {} of the root {} is missing",
                    root.key_label, root.id
                ),
            )
        });
        self.lost_root.update(now, lost);
        let warning = overdue.join("; ");
        if warning != self.logged_warning && !warning.is_empty() {
            tracing::warn!("{warning}");
        }
        self.logged_warning = warning;
    }

    /// Reports the failed steps of one plan.
    pub(super) fn problems(&mut self, problems: &[Problem], now: Duration) {
        self.failing
            .update(now, problems.iter().filter_map(Problem::condition));
        let texts = problems.iter().map(|p| format!("{:?}: {}", p.step, p.why));
        let problem = texts.collect::<Vec<_>>().join("; ");
        if problem.is_empty() {
            (self.failing_since, self.logged_problem) = (None, String::new());
        } else if problem != self.logged_problem {
            // A warning is logged once, not at every interval.
            let since = *self.failing_since.get_or_insert(now);
            if now.saturating_sub(since) < PROBLEM_LASTS {
                tracing::debug!(
                    problem,
                    "cannot create or rotate an authority yet; retrying"
                );
            } else {
                tracing::warn!(problem, "cannot create or rotate an authority; retrying");
                self.logged_problem = problem;
            }
        }
    }
}

fn sentence(kind: AuthorityKind, late: &Overdue) -> String {
    let why = match &late.missing {
        Missing::Successor => "the key of the next authority could not be generated".to_owned(),
        Missing::Proofs(by) => {
            let nodes: Vec<_> = by.iter().map(u64::to_string).collect();
            format!(
                "the key of the next authority has not signed on node {}",
                nodes.join(", ")
            )
        }
    };
    let (name, id, end) = (kind.as_str(), &late.id, rfc3339(late.expires_at));
    format!("{name} authority {id} ends at {end} and no other one can take over: {why}")
}
