//! The results of the scenario `rollout`: the hosts, the nodes' shares, and the agents' SVIDs.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::build::millis;
use super::{Report, Served, Table, duration};
use crate::measure::{Sample, fine, micros};
use crate::run::Outcome;
use crate::verdict::Problem;

/// Index of the stream of the hosts. The other stream is that of the agents.
const HOSTS: usize = 0;
/// A gap between attestations belongs to a command if it begins within this time after it.
const EFFECT: Duration = Duration::from_secs(1);
/// How much more than the least busy node the busiest may do.
const SHARES_APART_MAX: f64 = 0.1;
/// Fewest hosts per node for which the shares are judged.
const SHARE_MIN: u64 = 50;

/// The results of a rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// Hosts that received their SVID and the bundle.
    pub attested: u64,
    /// Hosts that did not.
    pub locked_out: u64,
    /// For each command, the time from its start until attestations succeeded again, in milliseconds.
    pub elections_ms: Vec<f64>,
    /// Hosts that were attesting during an election, and succeeded.
    pub attested_across_elections: u64,
    /// Hosts that each surviving node attested after the last election.
    pub shares: Vec<(String, u64)>,
    /// The agents' requests for SVIDs that were not due during an election.
    pub outside_elections: Served,
}

impl Rollout {
    /// Adds the results, their table and their problems to the report.
    pub(super) fn add_to(report: &mut Report, outcome: &Outcome) {
        let commands = outcome.events.iter();
        let commands = commands.map(|event| Duration::from_secs_f64(event.at_s));
        let commands: Vec<_> = commands.collect();
        let hosts = report.scenario.hosts as u64;
        let rollout = Self::new(hosts, &outcome.samples, &commands, &outcome.nodes);
        let problems = &mut report.verdict.problems;
        problems.extend(rollout.problems());
        for (event, at) in outcome.events.iter().zip(commands) {
            if at > outcome.took {
                let command = &event.command;
                let text = format!("`{command}` ran after the last host; give an earlier time");
                problems.push((Problem::Spared, text));
            }
        }
        problems.sort_by_key(|(problem, _)| *problem);
        report.tables.push(rollout.table());
        report.rollout = Some(rollout);
    }

    fn new(
        hosts: u64,
        samples: &[(Sample, bool)],
        commands: &[Duration],
        nodes: &[String],
    ) -> Self {
        let attested = samples.iter();
        let attested = attested.filter(|(sample, is_done)| sample.stream == HOSTS && *is_done);
        let mut attested: Vec<Sample> = attested.map(|(sample, _)| *sample).collect();
        attested.sort_by_key(|sample| sample.ended);
        let elections: Vec<_> = commands.iter().map(|at| election(&attested, *at)).collect();
        let is_across = |sample: &&Sample| {
            let overlaps = |of: &Range<Duration>| sample.due < of.end && sample.ended > of.start;
            elections.iter().any(overlaps)
        };

        let settled = elections.iter().map(|of| of.end).max().unwrap_or_default();
        let mut shares: Vec<_> = nodes.iter().map(|name| (name.clone(), 0)).collect();
        for sample in attested.iter().filter(|sample| sample.due >= settled) {
            shares[sample.node].1 += 1;
        }
        // Each command may have stopped one node. A further node without hosts has a share of 0.
        for _ in commands {
            if let Some(stopped) = shares.iter().position(|(_, hosts)| *hosts == 0) {
                shares.remove(stopped);
            }
        }

        let (mut latency, mut due) = (fine(), 0);
        for (sample, is_done) in samples {
            if sample.stream != HOSTS && !elections.iter().any(|of| of.contains(&sample.due)) {
                due += 1;
                if *is_done {
                    latency.saturating_record(micros(sample.ended.saturating_sub(sample.due)));
                }
            }
        }
        Self {
            attested: attested.len() as u64,
            locked_out: hosts.saturating_sub(attested.len() as u64),
            elections_ms: elections
                .iter()
                .map(|of| millis(of.end - of.start))
                .collect(),
            attested_across_elections: attested.iter().filter(is_across).count() as u64,
            shares,
            outside_elections: Served::new(&latency, due, due - latency.len()),
        }
    }

    /// By which part the largest share exceeds the smallest; `None` if there are too few hosts.
    pub fn shares_apart(&self) -> Option<f64> {
        let shares = self.shares.iter().map(|(_, hosts)| *hosts);
        let (least, most) = (shares.clone().min()?, shares.max()?);
        (most >= SHARE_MIN).then(|| most as f64 / least.max(1) as f64 - 1.0)
    }

    fn problems(&self) -> Vec<(Problem, String)> {
        let mut problems = Vec::new();
        if self.locked_out > 0 {
            let (without, all) = (self.locked_out, self.locked_out + self.attested);
            let text = format!("{without} of {all} hosts did not receive an identity");
            problems.push((Problem::Failing, text));
        }
        if let Some(apart) = self.shares_apart().filter(|part| *part > SHARES_APART_MAX) {
            let (apart, limit) = (100.0 * apart, 100.0 * SHARES_APART_MAX);
            let text = format!("the nodes' shares are {apart:.1} % apart, more than {limit:.0} %");
            problems.push((Problem::Unmet, text));
        }
        problems
    }

    fn table(&self) -> Table {
        let mut rows = vec![vec![String::new(), "result".to_owned()]];
        let mut row = |name: &str, result: String| rows.push(vec![name.to_owned(), result]);
        row("hosts attested", self.attested.to_string());
        row("hosts locked out", self.locked_out.to_string());
        for election in &self.elections_ms {
            row("election", duration(*election));
        }
        let (mut after, mut outside) = ("", "");
        if !self.elections_ms.is_empty() {
            (after, outside) = (" after the election", " outside the election");
            let across = self.attested_across_elections.to_string();
            row("hosts attested across the election", across);
        }
        for (node, hosts) in &self.shares {
            row(&format!("hosts of {node}{after}"), hosts.to_string());
        }
        let apart = self.shares_apart();
        let apart = apart.map_or("too few hosts".into(), |of| format!("{:.1} %", 100.0 * of));
        row("shares apart", apart);
        let served = &self.outside_elections;
        let done = format!("{}, {}", served.done, served.losses());
        row(&format!("agents' calls for SVIDs{outside}"), done);
        row("their p99", served.p99.map_or("-".into(), duration));
        Table {
            title: "Rollout".into(),
            rows,
        }
    }
}

/// From a command until the end of the longest gap between attestations that it can have caused.
/// Attestations need a leader, so they succeed again when the election is over. `attested` is sorted
/// by its ends.
fn election(attested: &[Sample], command: Duration) -> Range<Duration> {
    let ends = attested.iter().map(|sample| sample.ended);
    let ends = ends.filter(|ended| *ended > command);
    let gaps = std::iter::once(command).chain(ends.clone()).zip(ends);
    let gaps = gaps.take_while(|(from, _)| *from <= command + EFFECT);
    let longest = gaps.max_by_key(|(from, until)| *until - *from);
    command..longest.map_or(command, |(_, until)| until)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(stream: usize, node: usize, due_ms: u64, took_ms: u64) -> (Sample, bool) {
        let due = Duration::from_millis(due_ms);
        let sample = Sample {
            stream,
            node,
            agent: 0,
            due,
            began: due,
            ended: due + Duration::from_millis(took_ms),
        };
        (sample, true)
    }

    /// Node 0 dies at 1 s, and attestations continue at 3 s with these numbers on the other nodes.
    fn rollout(hosts: u64, shares: [u64; 2], of_agents: &[(Sample, bool)]) -> Rollout {
        let mut samples = vec![sample(HOSTS, 0, 900, 110), sample(HOSTS, 1, 990, 2010)];
        for (node, share) in [1, 2].into_iter().zip(shares) {
            samples.extend((0..share).map(|at| sample(HOSTS, node, 3000 + at, 5)));
        }
        samples.extend(of_agents);
        let nodes = ["a", "b", "c"].map(str::to_owned);
        Rollout::new(hosts, &samples, &[Duration::from_secs(1)], &nodes)
    }

    #[test]
    fn new_leaves_out_the_election_and_the_dead_node() {
        let of_agents = [(500, 10), (1500, 1600), (3500, 20)];
        let of_agents = of_agents.map(|(due, took)| sample(1, 1, due, took));
        let rollout = rollout(207, [100, 105], &of_agents);
        assert_eq!(rollout.elections_ms, [2000.0]);
        assert_eq!(rollout.attested_across_elections, 2);
        assert_eq!(rollout.shares, [("b".into(), 100), ("c".into(), 105)]);
        let served = rollout.outside_elections;
        assert_eq!((served.due, served.p99.map(f64::round)), (2, Some(20.0)));
        assert_eq!(rollout.problems(), []);
    }

    #[test]
    fn problems_name_one_missing_host_and_uneven_shares() {
        let kinds = |hosts, shares| {
            let problems = rollout(hosts, shares, &[]).problems().into_iter();
            problems.map(|(kind, _)| kind).collect::<Vec<_>>()
        };
        assert_eq!(kinds(203, [100, 100]), [Problem::Failing]);
        assert_eq!(kinds(213, [100, 111]), [Problem::Unmet]);
        assert_eq!(kinds(102, [100, 0]), [Problem::Unmet], "only one node died");
        assert_eq!(kinds(12, [8, 2]), [], "too few to tell");
    }

    #[test]
    fn new_counts_a_failed_call_of_an_agent_as_slowest() {
        let failed = (sample(1, 1, 3500, 20).0, false);
        let served = rollout(2, [0, 0], &[failed]).outside_elections;
        assert_eq!((served.due, served.done, served.p99), (1, 0, None));
    }
}
