//! Runs the seeds of the simulation (`docs/contributing/testing.md`).
//!
//! `CHANCERY_SIM_SEED=n` runs one seed and prints its events; `CHANCERY_SIM_SEEDS=n` runs n seeds,
//! after the first `CHANCERY_SIM_SKIP`.

mod failover;
mod standstill;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chancery_sim::coverage::Coverage;
use chancery_sim::run::{End, Report, run, run_fork};
use rustix::time::{ClockId, clock_gettime};

/// Number of seeds in `make test` and in `make test-long`. The rarest situations occur in one seed of 30.
const SEEDS: u64 = 200;
const SEEDS_LONG: u64 = 3_000;
/// After a disk is lost, it may happen that no node can be elected: at most once in this many runs.
const STANDSTILL_ONE_IN: u64 = 100;
/// Number of seeds that run twice for a comparison.
const TWICE: u64 = 3;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// The message for a failed seed, with the command that repeats it.
fn failure(seed: u64, violation: &str) -> String {
    format!("seed {seed} failed {violation}\nreplay: make sim SEED={seed}")
}

fn sound(seed: u64) -> Report {
    let report = run(seed).expect("a runtime and a directory for the run");
    if let Err(violation) = &report.outcome {
        panic!("{}\n{}", failure(seed, violation), report.nodes);
    }
    report
}

/// CPU time of this thread, so that other work on the machine does not count.
fn processor_time() -> Duration {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    let seconds = u64::try_from(now.tv_sec).expect("it counts from zero");
    Duration::new(
        seconds,
        u32::try_from(now.tv_nsec).expect("less than a second"),
    )
}

/// Sum of the results of a set of seeds.
#[derive(Default)]
struct Sum {
    coverage: Coverage,
    simulated: Duration,
    /// CPU time and number of all runs, and of those with three nodes.
    all: (Duration, u64),
    three: (Duration, u64),
    /// Seeds after which no node could be elected.
    standstills: Vec<u64>,
    violations: BTreeMap<u64, String>,
}

fn per_hour((took, runs): (Duration, u64)) -> f64 {
    runs as f64 * 3_600.0 / took.as_secs_f64()
}

/// Runs seeds until none is left or one has failed.
fn take_seeds(next: &AtomicU64, last: u64, sum: &Mutex<Sum>) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed > last {
            return;
        }
        let began = processor_time();
        let report = run(seed).expect("a runtime and a directory for the run");
        let took = processor_time() - began;
        let mut sum = sum.lock().unwrap_or_else(PoisonError::into_inner);
        sum.coverage.add(&report.coverage);
        sum.simulated += Duration::from_millis(report.simulated_ms);
        sum.all.0 += took;
        sum.all.1 += 1;
        if report.plan.is_three_nodes() {
            sum.three.0 += took;
            sum.three.1 += 1;
        }
        match report.outcome {
            Ok(End::Healed | End::Diverged | End::FailedOver { .. }) => {}
            Ok(End::Standstill { .. }) => sum.standstills.push(seed),
            Err(violation) => {
                sum.violations.insert(seed, violation);
                next.store(u64::MAX / 2, Ordering::Relaxed);
            }
        }
    }
}

#[test]
fn seeds_keep_every_invariant() {
    if let Some(seed) = number("CHANCERY_SIM_SEED") {
        let report = sound(seed);
        println!(
            "seed {seed}: {:?}, {} simulated ms, {:?}",
            report.outcome, report.simulated_ms, report.trace
        );
        print!("{}", report.coverage);
        return;
    }
    let long = std::env::var_os("CHANCERY_TEST_LONG").is_some();
    let seeds = number("CHANCERY_SIM_SEEDS").unwrap_or(if long { SEEDS_LONG } else { SEEDS });
    let skipped = number("CHANCERY_SIM_SKIP").unwrap_or(0);
    let (next, sum) = (AtomicU64::new(skipped + 1), Mutex::<Sum>::default());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| take_seeds(&next, skipped + seeds, &sum));
        }
    });
    let sum = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    if let Some((seed, violation)) = sum.violations.first_key_value() {
        panic!("{}", failure(*seed, violation));
    }
    println!(
        "{}{seeds} seeds, {:?} simulated, {:.0?} of one core: {:.0} seeds an hour of one core, {:.0} at three nodes",
        sum.coverage,
        sum.simulated,
        sum.all.0,
        per_hour(sum.all),
        per_hour(sum.three)
    );
    let standstills = &sum.standstills;
    println!("nobody could be elected any more, and a survivor had it all: seeds {standstills:?}");
    let bound = seeds.div_ceil(STANDSTILL_ONE_IN);
    assert!(
        standstills.len() as u64 <= bound,
        "more than {bound} of {seeds} runs: a cluster must heal by itself"
    );
    let missing: Vec<&str> = sum
        .coverage
        .missing()
        .iter()
        .map(|what| what.text())
        .collect();
    assert!(
        seeds < SEEDS || missing.is_empty(),
        "{seeds} seeds never met: {missing:?}"
    );
}

#[test]
fn a_seed_is_the_same_run_again() {
    for seed in 1..=TWICE {
        let (first, second) = (sound(seed), sound(seed));
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
        assert_ne!(first.trace, sound(seed + TWICE).trace, "seed {seed}");
    }
}

#[test]
fn complete_node_after_majority_lost_writes_keeps_them() {
    let long = std::env::var_os("CHANCERY_TEST_LONG").is_some();
    let seeds = number("CHANCERY_SIM_SEEDS").unwrap_or(if long { 1_000 } else { 40 });
    let failed = (1..=seeds).filter_map(|seed| {
        let report = run_fork(seed).expect("a runtime and a directory for the run");
        let why = report.outcome.err()?;
        Some(format!("seed {seed} failed {why}\n{}", report.nodes))
    });
    let failed: Vec<String> = failed.collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Each seed has at least one partition.
#[test]
fn swarm_quotas_in_partitions_stay_within_the_limits() {
    let long = std::env::var_os("CHANCERY_TEST_LONG").is_some();
    let seeds = if long { 50_000 } else { 1_000 };
    let run = |seed| chancery_sim::quotas::run(seed).unwrap_or_else(|why| panic!("{why}"));
    let runs: Vec<_> = (0..seeds).map(run).collect();
    let sum = |of: fn(&chancery_sim::quotas::Totals) -> u64| runs.iter().map(of).sum::<u64>();
    let (partitions, restarts) = (sum(|t| t.partitions), sum(|t| t.restarts));
    let (cut_off, close) = (
        sum(|t| t.minted_in_partitions),
        sum(|t| t.came_close.into()),
    );
    println!(
        "{partitions} partitions, {restarts} restarts, {} identities, {cut_off} of them in partitions; \
         {close} of {seeds} runs came close to the limit",
        sum(|t| t.minted)
    );
    // Otherwise the limits would hold because the nodes mint too little.
    assert!(partitions >= seeds && restarts >= seeds && cut_off >= seeds && close >= seeds / 5);
}
