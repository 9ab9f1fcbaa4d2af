//! Runs a whole estate on this machine (`make estate`), as `docs/contributing/load-tests.md` describes.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use chancery_load::report::{Report, table};
use chancery_tests::estate::{Size, check_resources, measure, report};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

/// Issues an SVID to every workload of a root cluster's departments, and then rotates and taints
/// the root while its leader is killed. The servers keep their data in TMPDIR.
#[derive(Parser)]
struct Args {
    /// Departments, of one node each.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=100))]
    departments: u16,
    /// Simulated agents of all departments together.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    agents: u32,
    /// Workloads of each agent.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    workloads: u16,
    /// Calls that the agents of a department have in progress at most.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Minutes within which every SVID must be replaced.
    #[arg(long, default_value_t = 15)]
    minutes: u32,
    /// Folder for report.html and report.json.
    #[arg(long, default_value = "target/estate")]
    report: PathBuf,
    /// Starts even if memory or disk space seem too small.
    #[arg(long)]
    force: bool,
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "its result")]
async fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    chancery_tls::install_default();
    let (departments, agents) = (usize::from(args.departments), usize::try_from(args.agents)?);
    ensure!(
        agents % departments == 0,
        "--agents must be a multiple of --departments"
    );
    let size = Size {
        departments,
        agents_each: agents / departments,
        workloads_each: args.workloads.into(),
        in_flight: args.in_flight.into(),
    };
    check_resources(size, args.force)?;
    Report::prepare(&args.report)?;

    // Dropping a measurement stops its servers and deletes their data.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let both = async { anyhow::Ok((measure(size.tenth()).await?, measure(size).await?)) };
    let (tenth, whole) = tokio::select! {
        both = both => both?,
        _ = interrupt.recv() => bail!("stopped"),
        _ = terminate.recv() => bail!("stopped"),
    };

    let limit = Duration::from_secs(u64::from(args.minutes) * 60);
    let report = report(&tenth, &whole, limit);
    let result = match report.verdict.problems.first() {
        Some((_, problem)) => problem,
        None => "all conditions are met",
    };
    println!("estate: {result}\n{}", table(&report));
    println!("report: {}", report.write(&args.report)?.display());
    Ok(ExitCode::from(report.verdict.exit_code()))
}
