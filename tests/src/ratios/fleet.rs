//! Measurements with thousands of agents.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use chancery_load::report::Report;
use rustix::process::{Pid, setpriority_process};

use super::loads::MEMORY_MAX_MIB;
use super::{Loads, Ratio, bound, grouped, limits, registry};
use crate::cluster::Node;

const SECOND: Duration = Duration::from_secs(1);
/// Scheduling priority (`nice`) of the nodes while thousands of simulated agents share their
/// machine.
const NICENESS: i32 = 10;

/// Number of measurements with watching agents.
const WATCHED_ROUNDS: usize = 5;

/// Ten thousand agents within a second, each on its own connection.
struct Herd {
    what: &'static str,
    scenario: &'static str,
    settings: &'static [&'static str],
    /// The gRPC method that signs for them.
    method: &'static str,
}

const BACK: Herd = Herd {
    what: "10,000 agents reconnect within a second",
    scenario: "herd",
    settings: &["agents=10000", "workloads=1"],
    method: "/BatchNewX509SVID",
};
const NEW: Herd = Herd {
    what: "10,000 hosts attest for the first time within a second",
    scenario: "attest",
    settings: &[
        "rate=10000",
        "duration=1s",
        "warmup=0s",
        "in_flight=20000",
        "timeout=1m",
    ],
    method: "/AttestAgent",
};

/// Time from entry to SVID with a thousand watching agents, five thousand agents in steady state,
/// and ten thousand that connect at once.
pub(super) async fn rows(loads: &Loads) -> anyhow::Result<Vec<Ratio>> {
    let watched = watched(loads)?;
    registry::fill(&loads.cluster, 100_000).await?;
    let report = loads.timed("propagate", &["rate=20", "agents=1000", "watch=true"])?;
    let p99 = within(report.served.p99);
    let propagated = bound(
        "new entry until its agent has the SVID, 99th percentile; 1,000 agents watch, 100,000 entries",
        format!("{p99:.1} ms"),
        p99,
        100.0,
        "100 ms",
    );
    let fleet = [
        "agents=5000",
        "workloads=2",
        "ttl=1h",
        "jwt_ttl=5m",
        "poll=5s",
    ];
    let rest = loads.timed("steady", &fleet)?;
    // Infinite if one in a hundred calls of a method failed.
    let kinds = rest.operations.iter().map(|one| match one.failed * 100 {
        failed if failed > one.done => f64::INFINITY,
        // Polls wait for a shared barrier on purpose, and no workload waits for them.
        _ if one.name == "sync" => 0.0,
        _ => one.latency.p99,
    });
    let p99 = kinds.fold(0.0_f64, f64::max);
    let rest = bound(
        "10,000 workloads on 5,000 agents that sync every 5 s; calls for SVIDs, 99th percentile",
        format!("{p99:.1} ms, {:.2} processors", processors(&rest)),
        p99,
        100.0,
        "100 ms",
    );
    let mut rows = vec![watched, propagated, rest];
    // Real agents run on other machines and do not compete with the nodes for processors.
    for node in loads.cluster.nodes() {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid))?;
        for thread in threads {
            let id = thread?.file_name().to_string_lossy().parse()?;
            let id = Pid::from_raw(id).context("a thread without an id")?;
            setpriority_process(Some(id), NICENESS)?;
        }
    }
    for herd in [BACK, NEW] {
        rows.extend(herd.come(loads)?);
    }
    Ok(rows)
}

/// A percentile in milliseconds; infinite if too few operations succeeded.
pub(super) fn within(part: Option<f64>) -> f64 {
    part.unwrap_or(f64::INFINITY)
}

/// Number of processors that the nodes used.
fn processors(report: &Report) -> f64 {
    let nodes = report
        .processes
        .iter()
        .filter(|one| one.program == "chancery");
    nodes.map(|one| one.cpu_s).sum::<f64>() / report.measured_s
}

/// CPU use of a thousand watching agents without changes for them. The CPU use of idle nodes varies
/// from second to second, so runs with few and many agents alternate and the medians are compared.
fn watched(loads: &Loads) -> anyhow::Result<Ratio> {
    let with = |agents| {
        let settings = [agents, "rate=1", "watch=true"];
        anyhow::Ok(processors(&loads.timed("propagate", &settings)?))
    };
    let (mut few, mut many) = (Vec::new(), Vec::new());
    for _ in 0..WATCHED_ROUNDS {
        few.push(with("agents=10")?);
        many.push(with("agents=1000")?);
    }
    let (few, many) = (limits::median(few)?, limits::median(many)?);
    let more = many - few;
    Ok(Ratio {
        limit: format!("{few:.3} processors"),
        ratio: format!("{more:+.3}"),
        ..bound(
            "1,000 watching agents, one new entry per second; limit: the same with 10 agents",
            format!("{many:.3} processors"),
            more,
            0.01,
            "below +0.010",
        )
    })
}

impl Herd {
    /// How evenly requests are spread over the nodes, and signatures over time.
    fn come(&self, loads: &Loads) -> anyhow::Result<[Ratio; 2]> {
        let nodes = loads.cluster.nodes();
        let leaders = || -> anyhow::Result<f64> {
            let changes = |series: &str| series.starts_with("chancery_leader_changes_total");
            nodes.iter().map(|node| node.metric(changes)).sum()
        };
        let before = leaders()?;
        let is_over = AtomicBool::new(false);
        let (report, signed) = thread::scope(|scope| {
            let sampler = scope.spawn(|| answered_by_second(nodes, self.method, &is_over));
            let report = loads.run(self.scenario, self.settings);
            is_over.store(true, Ordering::Release);
            let signed = sampler.join().map_err(|_| anyhow!("the sampler panicked"));
            anyhow::Ok((report?, signed??))
        })?;
        let changes = leaders()? - before;
        let balance = report.balance.context("too few agents were served")?;
        let servers = report
            .processes
            .iter()
            .filter(|one| one.program == "chancery");
        let memory = servers.map(|one| one.memory_max_bytes).max();
        let memory = memory.unwrap_or_default() >> 20;
        let (last, failed) = (report.all.latency.max / 1000.0, report.all.failed);
        let even = Ratio {
            ratio: format!("{balance:.2}"),
            limit: format!("{MEMORY_MAX_MIB} MiB per node"),
            is_reached: balance <= 1.2 && failed == 0 && changes == 0.0 && memory <= MEMORY_MAX_MIB,
            ..bound(
                &format!("{}: busiest node / mean", self.what),
                format!(
                    "all served after {last:.1} s, {failed} failed, {changes} leader changes, {memory} MiB per node"
                ),
                balance,
                1.2,
                "1.2",
            )
        };
        let (peak, mean) = peak_and_mean(&signed);
        let steady = Ratio {
            ratio: format!("{:.2}", peak / mean),
            limit: format!("{} per second", grouped(mean)),
            ..bound(
                "the same: SVIDs signed in the busiest second / mean",
                format!("{} per second", grouped(peak)),
                peak / mean,
                1.3,
                "1.3",
            )
        };
        Ok([even, steady])
    }
}

/// A time, and the number of calls answered until then.
type Sample = (Instant, f64);

/// Takes one sample a second until the run ends.
fn answered_by_second(
    nodes: &[Node],
    method: &str,
    is_over: &AtomicBool,
) -> anyhow::Result<Vec<Sample>> {
    let mut samples = Vec::new();
    while !is_over.load(Ordering::Acquire) {
        let now = Instant::now();
        // Rejected calls sign nothing, so only successful ones count.
        let calls = |series: &str| {
            let of = ["chancery_rpc_total", method, "code=\"OK\""];
            of.iter().all(|part| series.contains(part))
        };
        let answered: anyhow::Result<f64> = nodes.iter().map(|node| node.metric(calls)).sum();
        samples.push((now, answered?));
        thread::sleep((now + SECOND).saturating_duration_since(Instant::now()));
    }
    Ok(samples)
}

/// Maximum and mean rate between two samples, in the longest period without a pause. The first and
/// its last second are no whole ones.
fn peak_and_mean(samples: &[Sample]) -> (f64, f64) {
    let rate = |from: &Sample, to: &Sample| (to.1 - from.1) / (to.0 - from.0).as_secs_f64();
    let busy = samples.chunk_by(|from, to| to.1 > from.1);
    let longest = busy.max_by_key(|busy| busy.len()).unwrap_or_default();
    let [_, whole @ .., _] = longest else {
        return (0.0, 0.0);
    };
    let [begin, .., end] = whole else {
        return (0.0, 0.0);
    };
    let rates = whole.windows(2).map(|pair| rate(&pair[0], &pair[1]));
    (rates.fold(0.0, f64::max), rate(begin, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_and_mean_partial_seconds_are_ignored() {
        let began = Instant::now();
        let counts = [2.0, 3.0, 7.0, 7.0, 8.0, 18.0, 38.0, 48.0, 49.0, 49.0];
        let samples: Vec<Sample> = (0..).map(|at| began + at * SECOND).zip(counts).collect();
        let (peak, mean) = peak_and_mean(&samples);
        assert!((peak - 20.0).abs() < 1e-6 && (mean - 40.0 / 3.0).abs() < 1e-6);
        assert_eq!(peak_and_mean(&[]), (0.0, 0.0));
    }
}
