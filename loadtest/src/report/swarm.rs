//! Joins the phases of the scenario `swarm` into one report, with a target for each.

use serde::{Deserialize, Serialize};

use super::{Latency, Report, Used, duration};
use crate::limit::SignatureLimit;
use crate::scenario::{Operation, Scenario};
use crate::verdict::Verdict;

/// The targets are for two cores that each make 54,000 P-256 signatures a second.
const REFERENCE: SignatureLimit = SignatureLimit {
    rate: 108_000.0,
    cores: 2,
};
/// Identities a second on that machine, with keys in software and in a PKCS#11 token.
const X509_RATE: (f64, f64) = (8_000.0, 4_500.0);
const TOKEN_RATE: (f64, f64) = (10_000.0, 5_500.0);
/// 99th percentile of a mint call in milliseconds, and the identities a second at which it applies.
const MINT_P99_MS: f64 = 10.0;
const MINT_RATE: f64 = 1_000.0;
/// 99th percentile of a revocation in milliseconds, and the fewest calls from which it applies.
const REVOKE_P99_MS: f64 = 100.0;
const REVOKE_CALLS: u64 = 200;

/// The figures of the scenario `swarm`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SwarmReport {
    /// Of the load generator's machine, measured before the phases.
    pub signature_limit: SignatureLimit,
    /// Whether a node has its keys in a PKCS#11 token, which lowers the targets for rates.
    pub pkcs11: bool,
    /// The phases in their order, without skipped ones.
    pub phases: Vec<Phase>,
}

/// The figures of one phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Phase {
    /// Its operation.
    pub operation: Operation,
    /// What it measures.
    pub name: String,
    /// Identities per call.
    pub batch: usize,
    /// Identities that were minted or revoked a second.
    pub rate: f64,
    /// `rate` divided by the signature limit; `None` if the scenario sets the rate.
    pub of_limit: Option<f64>,
    /// Successful calls.
    pub done: u64,
    /// Calls that failed or did not start.
    pub failed: u64,
    /// Credentials of the sample that passed verification.
    pub verified: u64,
    /// Latency of successful calls.
    pub latency: Latency,
    /// Scaled to this machine; `None` if the phase had less load than the target assumes.
    pub target: Option<Goal>,
    /// Whether the target is met.
    pub is_met: Option<bool>,
    /// Processor time of all servers per identity, in milliseconds.
    pub cpu_ms_per_identity: Option<f64>,
    /// Usage of the servers on this machine, and of this program.
    pub processes: Vec<Used>,
}

/// A target.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// At least so many identities a second.
    Rate(f64),
    /// At most this 99th percentile in milliseconds. Failed calls count as slower than any other.
    P99Ms(f64),
}

impl Report {
    /// Joins the reports of the phases. The result is the report of the phase `swarm`, with the
    /// figures, problems and errors of all phases; `None` without that phase.
    pub fn of_swarm(limit: SignatureLimit, pkcs11: bool, phases: &[Self]) -> Option<Self> {
        let is_main = |phase: &&Self| phase.scenario.operation == Operation::Swarm;
        let main = phases.iter().find(is_main).or(phases.last())?;
        let mut verdict = Verdict {
            problems: Vec::new(),
            warnings: main.servers.absent.clone(),
        };
        for phase in phases {
            let named = |text: &String| format!("{}: {text}", phase_name(&phase.scenario));
            let Verdict { problems, warnings } = &phase.verdict;
            let problems = problems.iter().map(|(kind, text)| (*kind, named(text)));
            verdict.problems.extend(problems);
            let is_own = |text: &&String| !phase.servers.absent.contains(text);
            let warnings = warnings.iter().filter(is_own).map(named);
            verdict.warnings.extend(warnings);
        }
        verdict.problems.sort_by_key(|(problem, _)| *problem);
        let errors = phases.iter().flat_map(|phase| phase.errors.clone());
        let figures = phases.iter().map(|phase| Phase::new(phase, limit, pkcs11));
        Some(Self {
            verdict,
            began_at: phases.first()?.began_at,
            errors: errors.collect(),
            swarm: Some(SwarmReport {
                signature_limit: limit,
                pkcs11,
                phases: figures.collect(),
            }),
            ..main.clone()
        })
    }
}

impl SwarmReport {
    /// How many targets are met, and how many calls failed.
    pub(super) fn summary(&self) -> String {
        let results = self.phases.iter().filter_map(|phase| phase.is_met);
        let met = results.clone().filter(|is_met| *is_met).count();
        let errors = match self.phases.iter().map(|phase| phase.failed).sum::<u64>() {
            0 => "no errors".to_owned(),
            failed => format!("{failed} calls failed or did not begin"),
        };
        format!("{met} of {} targets met, {errors}", results.count())
    }
}

impl Phase {
    fn new(report: &Report, limit: SignatureLimit, pkcs11: bool) -> Self {
        let (scenario, served) = (&report.scenario, &report.served);
        let batch = scenario.batch as f64;
        let rate = report.all.rate * batch;
        let target = Goal::of(scenario, served.due, limit, pkcs11);
        Self {
            operation: scenario.operation,
            name: phase_name(scenario).to_owned(),
            batch: scenario.batch,
            rate,
            of_limit: scenario.is_closed_loop().then(|| rate / limit.rate),
            done: served.done,
            failed: served.due.saturating_sub(served.done),
            verified: report.verified,
            latency: report.all.latency,
            target,
            is_met: target.map(|target| target.is_met(rate, served.p99)),
            cpu_ms_per_identity: report.cpu_ms_per_operation.map(|ms| ms / batch),
            processes: report.processes.clone(),
        }
    }
}

impl Goal {
    /// Rates grow with the signatures of all cores; latencies shrink with the speed of one core.
    fn of(phase: &Scenario, calls: u64, limit: SignatureLimit, pkcs11: bool) -> Option<Self> {
        let rate = |(software, token): (f64, f64)| {
            let rate = if pkcs11 { token } else { software };
            Self::Rate(rate * limit.rate / REFERENCE.rate)
        };
        let p99 = |ms: f64| Self::P99Ms(ms * REFERENCE.per_core() / limit.per_core());
        match phase.operation {
            Operation::MintX509 => Some(rate(X509_RATE)),
            Operation::MintWit | Operation::MintWag => Some(rate(TOKEN_RATE)),
            Operation::Revoke => (calls >= REVOKE_CALLS).then(|| p99(REVOKE_P99_MS)),
            _ => (phase.rate * phase.batch as f64 >= MINT_RATE).then(|| p99(MINT_P99_MS)),
        }
    }

    fn is_met(self, rate: f64, p99_ms: Option<f64>) -> bool {
        match self {
            Self::Rate(least) => rate >= least,
            Self::P99Ms(most) => p99_ms.is_some_and(|ms| ms <= most),
        }
    }
}

impl std::fmt::Display for Goal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rate(rate) => write!(f, "{rate:.0} a second"),
            Self::P99Ms(ms) => write!(f, "p99 {}", duration(*ms)),
        }
    }
}

/// Name of a phase in reports.
pub fn phase_name(phase: &Scenario) -> &'static str {
    match phase.operation {
        Operation::MintX509 => "X.509-SVIDs",
        Operation::MintWit => "WIT-SVIDs",
        Operation::MintWag => "WAGs",
        Operation::Revoke => "revoke latency",
        _ => "mint latency",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn goals(changes: &[&str], calls: u64, limit: (f64, usize), pkcs11: bool) -> Vec<String> {
        let changes: Vec<_> = changes.iter().map(|change| (*change).to_owned()).collect();
        let phases = Scenario::load("swarm", &changes).unwrap().phases();
        let (rate, cores) = limit;
        let goal = |phase| Goal::of(phase, calls, SignatureLimit { rate, cores }, pkcs11);
        let shown = |goal: Option<Goal>| goal.map_or("-".to_owned(), |goal| goal.to_string());
        phases.iter().map(goal).map(shown).collect()
    }

    #[test]
    fn goal_on_any_machine_is_in_proportion_to_its_signature_limit() {
        let goals = |limit, pkcs11| goals(&[], 300, limit, pkcs11).join(", ");
        assert_eq!(
            goals((108_000.0, 2), false),
            "8000 a second, 10000 a second, 10000 a second, p99 10.0 ms, p99 100 ms"
        );
        assert_eq!(
            goals((54_000.0, 2), true),
            "2250 a second, 2750 a second, 2750 a second, p99 20.0 ms, p99 200 ms"
        );
        assert_eq!(
            goals((216_000.0, 4), false),
            "16000 a second, 20000 a second, 20000 a second, p99 10.0 ms, p99 100 ms"
        );
    }

    #[test]
    fn goal_for_latency_under_less_load_is_missing() {
        assert_eq!(
            goals(&["rate=999"], 199, (108_000.0, 2), false)[3..],
            ["-", "-"]
        );
        let batches = goals(&["rate=100", "batch=10"], 200, (108_000.0, 2), false);
        assert_eq!(batches[3..], ["p99 10.0 ms", "p99 100 ms"]);
    }

    #[test]
    fn is_met_with_too_many_failed_calls_is_false() {
        assert!(Goal::P99Ms(10.0).is_met(0.0, Some(10.0)));
        assert!(!Goal::P99Ms(10.0).is_met(0.0, Some(10.1)));
        assert!(!Goal::P99Ms(10.0).is_met(0.0, None));
        assert!(Goal::Rate(5.0).is_met(5.0, None) && !Goal::Rate(5.0).is_met(4.9, None));
    }
}
