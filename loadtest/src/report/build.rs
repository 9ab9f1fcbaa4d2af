//! Calculates the figures of a report.

use std::ops::Range;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::curve::{curve, unsteady};
use super::{
    Agents, FORMAT, Failed, Latency, Machine, Point, Report, Rollout, Row, Served, Servers,
};
use crate::measure::{AgentShare, Shard};
use crate::members;
use crate::run::Outcome;
use crate::scenario::Scenario;
use crate::verdict::{Facts, Rate, Verdict};

/// Percentiles in the latency chart.
const PERCENTILES: [f64; 17] = [
    0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.975, 0.99, 0.995, 0.9975, 0.999, 0.9995, 0.9999,
    0.99999, 0.999_999, 1.0,
];
/// Fewest operations per agent or node for which their distribution is reported.
const TELLING: f64 = 10.0;
/// If operations start later than this, the load generator is too slow.
const LATE: Duration = Duration::from_millis(5);
pub(super) const STARVED: &str = "this program got too little processor time";

/// The input of a report.
pub struct Source<'a> {
    /// Name of the scenario.
    pub name: &'a str,
    /// The scenario.
    pub scenario: &'a Scenario,
    /// Whether the rate was requested on the command line.
    pub is_rate_given: bool,
    /// The servers.
    pub servers: Servers,
    /// The machine of the load generator.
    pub machine: Machine,
    /// The results of the measurement.
    pub outcome: &'a Outcome,
}

impl Report {
    /// Creates the report.
    pub fn new(source: &Source<'_>) -> Self {
        let Source {
            scenario, outcome, ..
        } = source;
        let measured = &outcome.measured;
        let all = &measured.all;
        let length = match scenario.ends_when_done() {
            true => outcome.took,
            false => scenario.duration,
        };
        let row = |name: &str, streams: Range<usize>, nodes: Range<usize>| {
            row(name, all, length, &streams, &nodes)
        };
        let (streams, nodes) = (0..outcome.operations.len(), 0..outcome.nodes.len());
        let total = row("all", streams.clone(), nodes.clone());
        let operations = outcome.operations.iter().enumerate();
        let operations =
            operations.map(|(at, operation)| row(operation.name(), at..at + 1, nodes.clone()));
        let by_node = outcome.nodes.iter().enumerate();
        let by_node: Vec<_> = by_node
            .map(|(at, node)| row(node, streams.clone(), at..at + 1))
            .collect();
        let rate = total.rate;
        let due = all.due as f64 / length.as_secs_f64();
        let agents = agents(&measured.agents);
        let curve = curve(measured, outcome);
        let failures = all.failures.values();
        let facts = Facts {
            due: all.due,
            is_silent: all.due > 0 && rate == 0.0 && total.done + total.failed == 0,
            failures: failures
                .map(|failure| (failure.kind, failure.count, failure.message.clone()))
                .collect(),
            // With fewer operations than agents, some agents have none.
            agents: measured
                .agents
                .iter()
                .filter(|share| share.was_active())
                .count(),
            agents_refused: agents.refused,
            commands_failed: failed_commands(outcome),
            rate: scenario.offered().map(|_| Rate {
                due,
                reached: rate,
                under_way: under_way(all.due, due, total.latency.p50) / length.as_secs_f64(),
                is_given: source.is_rate_given,
            }),
        };
        let mut verdict = Verdict::of(&facts);
        verdict.warnings.extend(warnings(source, &total, &curve));
        let latency = merged(all.latency.iter().flatten());
        let used = outcome.servers.iter().chain([&outcome.own]).cloned();
        let cpu_s: f64 = outcome.servers.iter().map(|server| server.cpu_s).sum();
        let metered = outcome.metered.as_secs_f64();
        let cpu_ms = |per_second: f64| {
            (!outcome.servers.is_empty() && per_second > 0.0 && metered > 0.0)
                .then(|| cpu_s * 1000.0 / metered / per_second)
        };
        let cpu_ms_per_host_hour = cpu_ms(agents.count as f64 / 3600.0);
        let mut report = Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").into(),
            began_at: outcome.began_at,
            name: source.name.into(),
            scenario: (*scenario).clone(),
            servers: source.servers.clone(),
            machine: source.machine.clone(),
            offered: (!scenario.ends_when_done()).then_some(due),
            measured_s: length.as_secs_f64(),
            operations: operations.collect(),
            balance: balance(&by_node),
            nodes: by_node,
            agents,
            errors: errors(outcome),
            processes: used.collect(),
            // Most of a host's cost is between its operations.
            cpu_ms_per_operation: cpu_ms(rate).filter(|_| !scenario.has_hosts()),
            cpu_ms_per_host_hour: cpu_ms_per_host_hour.filter(|_| scenario.has_hosts()),
            pause_max_ms: millis(measured.pause_max),
            percentiles: percentiles(&latency),
            served: Served::new(&latency, all.due, total.failed),
            all: total,
            curve,
            events: outcome.events.clone(),
            verified: outcome.verified,
            swarm: None,
            rollout: None,
            tables: Vec::new(),
            objectives: Default::default(),
            limited_by: None,
            hosts: None,
            workloads: None,
            estimate: None,
            verdict,
        };
        if scenario.is_rollout() {
            Rollout::add_to(&mut report, outcome);
        }
        report
    }
}

/// Expected difference between the operations that are due in a period and those that end in it.
/// It has a limit, because a growing queue raises the latency too.
fn under_way(due: u64, rate: f64, p50_ms: f64) -> f64 {
    (3.0 * (rate * p50_ms / 1000.0).sqrt()).min(1.0 + 0.15 * due as f64)
}

/// Warnings about the meaning of the figures.
fn warnings(source: &Source<'_>, total: &Row, curve: &[Point]) -> Vec<String> {
    let outcome = source.outcome;
    let mut warnings = source.servers.absent.clone();
    let reported = source.servers.members.len();
    let missing = members::missing(&source.servers.members);
    if missing > source.servers.absent.len() {
        warnings.push(format!(
            "only {reported} of {} servers reported their usage; the others stopped, restarted or \
             did not answer during the run, so check `chancery status`",
            reported + missing
        ));
    }
    let late = crate::measure::quantile(&outcome.measured.all.late, 0.99);
    if late > LATE && millis(late) > total.latency.p99 / 4.0 {
        warnings.push(format!(
            "{STARVED}: one in 100 operations began {late:.0?} late or more, and that is \
             part of their latency; measure from another machine, or ask for less"
        ));
    }
    // Waves and commands disturb the servers on purpose.
    if outcome.events.is_empty() && !source.scenario.ends_when_done() {
        warnings.extend(unsteady(curve));
    }
    warnings
}

fn failed_commands(outcome: &Outcome) -> Vec<String> {
    let failed = outcome.events.iter().filter_map(|event| {
        let failure = event.failure.as_ref()?;
        Some(format!("`{}` failed: {failure}", event.command))
    });
    failed.collect()
}

fn merged<'a>(parts: impl Iterator<Item = &'a Histogram<u64>>) -> Histogram<u64> {
    let mut parts = parts.cloned();
    let first = parts.next().expect("there is an operation and a node");
    parts.fold(first, |all, part| all + part)
}

/// The row for these streams and nodes.
fn row(
    name: &str,
    all: &Shard,
    length: Duration,
    streams: &Range<usize>,
    nodes: &Range<usize>,
) -> Row {
    let latency = all.latency[streams.clone()]
        .iter()
        .flat_map(|of| &of[nodes.clone()]);
    let latency = merged(latency);
    let sum = |of: &[Vec<u64>]| {
        of[streams.clone()]
            .iter()
            .flat_map(|of| &of[nodes.clone()])
            .sum::<u64>()
    };
    let at = |part| latency.value_at_quantile(part) as f64 / 1000.0;
    Row {
        name: name.into(),
        rate: sum(&all.on_time) as f64 / length.as_secs_f64(),
        done: latency.len(),
        failed: sum(&all.failed),
        latency: Latency {
            mean: latency.mean() / 1000.0,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: latency.max() as f64 / 1000.0,
        },
    }
}

/// The operations of the busiest node divided by the mean.
fn balance(nodes: &[Row]) -> Option<f64> {
    let count = nodes.len() as f64;
    let done = nodes.iter().map(|node| node.done);
    let (sum, most) = (done.clone().sum::<u64>() as f64, done.max()? as f64);
    let is_telling = nodes.len() > 1 && sum >= TELLING * count;
    is_telling.then(|| most * count / sum)
}

fn percentiles(latency: &Histogram<u64>) -> Vec<(f64, f64)> {
    // Finer percentiles than one operation have no meaning.
    let finest = 1.0 - 1.0 / latency.len().max(1) as f64;
    let parts = PERCENTILES
        .into_iter()
        .filter(|part| *part <= finest || *part == 1.0);
    parts
        .map(|part| (part, latency.value_at_quantile(part) as f64 / 1000.0))
        .collect()
}

fn agents(shares: &[AgentShare]) -> Agents {
    let done: Vec<_> = shares.iter().map(|share| f64::from(share.done)).collect();
    let (sum, squares) = (
        done.iter().sum::<f64>(),
        done.iter().map(|done| done * done).sum::<f64>(),
    );
    let count = done.len() as f64;
    let served = shares.iter().filter(|share| share.done > 0);
    let mut latencies: Vec<_> = served.map(|share| millis(share.latency)).collect();
    latencies.sort_by(f64::total_cmp);
    let of = |at: Option<&f64>| at.copied().unwrap_or_default();
    Agents {
        count: shares.len(),
        refused: shares
            .iter()
            .filter(|share| share.refused > 0 && share.refused >= share.done)
            .count(),
        done: (
            shares
                .iter()
                .map(|share| share.done)
                .min()
                .unwrap_or_default(),
            shares
                .iter()
                .map(|share| share.done)
                .max()
                .unwrap_or_default(),
        ),
        latency_ms: (of(latencies.get(latencies.len() / 2)), of(latencies.last())),
        fairness: (sum >= TELLING * count).then(|| sum * sum / (count * squares)),
    }
}

fn errors(outcome: &Outcome) -> Vec<Failed> {
    let failures = outcome.measured.all.failures.iter();
    let mut errors: Vec<_> = failures
        .map(|((stream, code), failure)| Failed {
            operation: outcome.operations[*stream],
            code: code.clone(),
            count: failure.count,
            message: failure.message.clone(),
        })
        .collect();
    errors.sort_by_key(|error| std::cmp::Reverse(error.count));
    errors
}

pub(super) fn millis(of: Duration) -> f64 {
    of.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn balance_is_the_busiest_node_divided_by_the_mean() {
        let balance = |done: &[u64]| {
            let node = |done: &u64| Row {
                name: "node".into(),
                rate: 0.0,
                done: *done,
                failed: 0,
                latency: Latency::default(),
            };
            balance(&done.iter().map(node).collect::<Vec<_>>())
        };
        assert_eq!(balance(&[100, 100, 100]), Some(1.0));
        assert_eq!(balance(&[300, 100, 0]), Some(2.25));
        assert_eq!(balance(&[300]), None, "one has nobody to share with");
        assert_eq!(balance(&[5, 2]), None, "too few to tell");
    }
}
