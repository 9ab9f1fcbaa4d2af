//! Injects the faults of `docs/contributing/testing.md` into clusters of real processes.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use chancery_tests::faults::regions::{self, Scenario};
use chancery_tests::faults::{self, Extent, Plan, accidents, catalogue, lab, measures};
use clap::Parser;

/// Injects faults into clusters of real processes and checks the answers that clients receive.
#[derive(Parser)]
struct Args {
    /// Start rounds until this time has passed: `900`, `15m`, `90s`. Every fault gets at least one
    /// round.
    #[arg(long, default_value = "15m", value_parser = duration)]
    duration: Duration,
    /// Seed for victims, times and calls (default: from the time of day).
    #[arg(long)]
    seed: Option<u64>,
    /// Number of rounds of each fault or measure, instead of a duration:
    /// `kill-leader=100,bans=5000`; `full` is the set of `make reliability`, and `accidents` is
    /// its part with three rounds of each accident and twenty pairs.
    #[arg(long, value_parser = counts, conflicts_with_all = ["duration", "only"])]
    counts: Option<Counts>,
    /// Write the result of each round to this file, and resume after the rounds in it.
    #[arg(long, requires = "counts", requires = "seed")]
    record: Option<PathBuf>,
    /// Run only these faults, including ones outside the default set.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Instead of faults, run these scenarios with regions that are far apart.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["counts", "duration", "only"])]
    regions: Vec<Scenario>,
    /// List the faults and exit.
    #[arg(long)]
    list: bool,
    /// Nodes of a cluster, 3 or 5, for faults that do not need a certain number.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Number of accidents that run at once.
    #[arg(long, default_value = "6")]
    jobs: NonZeroUsize,
    /// Keep logs and histories.
    #[arg(long)]
    keep: bool,
}

fn duration(text: &str) -> Result<Duration, String> {
    let (number, unit) = match text.strip_suffix('m') {
        Some(minutes) => (minutes, 60),
        None => (text.strip_suffix('s').unwrap_or(text), 1),
    };
    let number: u64 = number
        .parse()
        .map_err(|_| format!("{text:?} is not a number of seconds, nor one with `s` or `m`"))?;
    Ok(Duration::from_secs(number.saturating_mul(unit)))
}

/// Rounds by name.
#[derive(Clone)]
struct Counts(BTreeMap<String, usize>);

fn counts(text: &str) -> Result<Counts, String> {
    if matches!(text, "full" | "accidents") {
        let accidents = accidents::list().map_err(|error| format!("{error:#}"))?;
        let mut all: BTreeMap<_, _> = accidents.into_iter().map(|a| (a.name, a.rounds)).collect();
        if text == "full" {
            all.extend(counts(catalogue::FULL_COUNTS)?.0);
        }
        return Ok(Counts(all));
    }
    let counts = text.split(',').map(|item| {
        let (name, count) = item
            .split_once('=')
            .ok_or_else(|| format!("{item:?} is not NAME=COUNT"))?;
        let count = count.parse();
        let count = count.map_err(|_| format!("{item:?} does not end in a number"))?;
        Ok((name.to_owned(), count))
    });
    counts.collect::<Result<_, String>>().map(Counts)
}

#[allow(clippy::print_stdout, reason = "this is what the program says")]
fn say(text: &str) {
    println!("{text}");
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = match lab::inside() {
        _ if args.list => list(),
        Some(dir) if !args.regions.is_empty() => run_regions(&args, &dir),
        Some(dir) => run(&args, &dir),
        None => Err(lab::enter()),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            say(&format!("faults: error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn list() -> anyhow::Result<ExitCode> {
    for fault in catalogue::FAULTS {
        say(&format!("{:24} {}", fault.name, fault.what));
    }
    for accident in accidents::list()? {
        say(&format!("{:24} {}", accident.name, accident.what));
    }
    for measure in measures::MEASURES {
        say(&format!(
            "{:24} {} (with --counts only)",
            measure.name, measure.what
        ));
    }
    Ok(ExitCode::SUCCESS)
}

fn run(args: &Args, dir: &Path) -> anyhow::Result<ExitCode> {
    chancery_tls::install_default();
    let fresh = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let plan = Plan {
        extent: match &args.counts {
            Some(Counts(counts)) => Extent::Counts(counts.clone()),
            None => Extent::Time(args.duration),
        },
        seed: args.seed.unwrap_or(fresh.as_secs()),
        only: args.only.clone(),
        nodes: args.nodes,
        jobs: args.jobs,
        keep: args.keep,
        record: args.record.clone(),
    };
    let began = Instant::now();
    let said = |text: &str| say(&format!("[{:6.1}] {text}", began.elapsed().as_secs_f64()));
    said(&format!("seed {}, folder {}", plan.seed, dir.display()));
    let runtime = tokio::runtime::Runtime::new()?;
    let summary = runtime.block_on(async {
        tokio::select! {
            summary = faults::run(&plan, dir, &said) => Some(summary),
            stopped = interrupted() => stopped.err().map(Err),
        }
    });
    let good = match &summary {
        Some(summary) => summary.as_ref().is_ok_and(|s| s.violations == 0),
        None => true,
    };
    if plan.keep || !good {
        // The folder is empty if the run failed before its first cluster.
        if std::fs::remove_dir(dir).is_err() {
            lab::keep(dir)?;
            say(&format!("logs and histories: {}", dir.display()));
        }
    } else {
        std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    let Some(summary) = summary.transpose()? else {
        say("faults: interrupted");
        return Ok(ExitCode::FAILURE);
    };
    say(&format!("\n{}", summary.table));
    for fault in &summary.never_met {
        say(&format!("faults: {fault} took effect in no round"));
    }
    if summary.violations > 0 {
        say(&format!("faults: {} violations", summary.violations));
        return Ok(ExitCode::FAILURE);
    }
    if !summary.never_met.is_empty() {
        say("faults: 0 violations, without coverage");
        return Ok(ExitCode::FAILURE);
    }
    say("faults: ok");
    Ok(ExitCode::SUCCESS)
}

fn run_regions(args: &Args, dir: &Path) -> anyhow::Result<ExitCode> {
    lab::Network::prepare()?;
    let scenarios = async {
        for scenario in &args.regions {
            let said = |text: &str| say(&format!("{scenario:?}: {text}"));
            regions::run(*scenario, dir, &said).await?;
        }
        Ok(())
    };
    let result = tokio::runtime::Runtime::new()?.block_on(async {
        tokio::select! {
            result = scenarios => result,
            stopped = interrupted() => stopped.and(Err(anyhow::anyhow!("interrupted"))),
        }
    });
    if args.keep || result.is_err() {
        lab::keep(dir)?;
        say(&format!("logs: {}", dir.display()));
    } else {
        std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    result?;
    say("regions: ok");
    Ok(ExitCode::SUCCESS)
}

/// Waits for Ctrl-C or SIGTERM.
async fn interrupted() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}
