//! Writes the measured sections of the manual, which stand between markers.

use std::path::PathBuf;

use anyhow::Context as _;
use chancery_tests::cluster::root;
use chancery_tests::compare::{self, release};
use chancery_tests::figures::{self, Settings, replace_section};
use chancery_tests::ratios::{self, Part, Size};
use clap::{Parser, Subcommand};

/// Writes measured figures into the manual.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    section: Section,
}

#[derive(Subcommand)]
enum Section {
    /// What the benches of `make bench` recorded
    Benches {
        /// Criterion's folder, inside the target folder
        #[arg(long)]
        records: PathBuf,
    },
    /// Throughput of clusters of three nodes, compared with the limits of this machine
    Cluster {
        /// Measure only these parts and print them; without it everything is measured and written
        /// to the page
        #[arg(long, value_delimiter = ',')]
        only: Vec<Part>,
        /// Seconds of each measurement
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        #[command(flatten)]
        size: Size,
    },
    /// What hosts, operations and replication cost, compared with stock SPIRE and etcd
    Compare(compare::Plan),
    /// Prints the servers' processor time beside that of other programs, such as the last release;
    /// fails if a row costs over 10 % more
    Release(release::Plan),
}

#[tokio::main]
#[allow(
    clippy::print_stdout,
    reason = "prints the targets, which are not written to the page"
)]
async fn main() -> anyhow::Result<()> {
    let build = match std::env::var_os("CHANCERY_BIN_DIR") {
        Some(_) => "a custom command (`CHANCERY_BIN_DIR`)",
        None => "`make dist`",
    };
    let (name, text) = match Args::parse().section {
        Section::Benches { records } => {
            let settings = Settings::now("make bench", "`make dist`", &records);
            ("benches", figures::benches(&records, &settings)?)
        }
        Section::Compare(plan) => return compare::run(&plan, build).await,
        Section::Release(plan) => {
            let comparison = release::Comparison::measure(&plan)?;
            println!("{comparison}");
            return comparison.judge();
        }
        Section::Cluster {
            only,
            seconds,
            size,
        } => {
            let table = ratios::table(&only, seconds, size).await?;
            println!("{table}");
            if !only.is_empty() {
                return Ok(());
            }
            let command = format!("make cluster-bench ARGS='--seconds {seconds}'");
            let settings = Settings::now(&command, build, &std::env::temp_dir());
            (
                "cluster",
                format!("{}\n{settings}", table.without_targets()),
            )
        }
    };
    let path = root().join("docs/contributing/measurements.md");
    let page = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let page = replace_section(&page, name, &text).with_context(|| path.display().to_string())?;
    std::fs::write(&path, page).with_context(|| path.display().to_string())
}
