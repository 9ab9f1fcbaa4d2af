//! What hosts and operations cost in Chancery, and in stock SPIRE, etcd or another build of Chancery,
//! measured on the same machine.
//!
//! | module | what it does |
//! | --- | --- |
//! | `hosts` | the table of what a real host costs its servers |
//! | `fleet` | its agents, workloads and servers |
//! | `rows` | the operations, and the measurement of one |
//! | `servers` | the table of the servers' processor time beside SPIRE's |
//! | `agents` | the table of the two agents |
//! | `raft` | the table of idling, writes and failover beside etcd |
//! | `release` | the table beside another build, and its judgement |
//! | `table` | puts measured rows among those of the page |
//! | `installed`, `spire`, `postgres`, `etcd`, `running` | run the programs |
//! | `entries` | creates entries in Chancery or SPIRE |
//! | `usage`, `sockets` | processor time and connections of processes |

mod agents;
mod entries;
mod etcd;
mod fleet;
mod hosts;
mod installed;
mod postgres;
mod raft;
pub mod release;
mod rows;
mod running;
mod servers;
mod sockets;
mod spire;
mod table;
mod usage;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use self::postgres::Postgres;
use self::rows::{Bench, Keys};
use self::spire::Spire;
use self::table::Table;
use crate::cluster::{bin_dir, root};
use crate::figures::{Settings, replace_section, section};

const PAGE: &str = "docs/contributing/benchmarks.md";

/// The other programs, and what to measure.
#[derive(Debug, clap::Args)]
pub struct Plan {
    /// Folder with spire-server and spire-agent
    #[arg(long, value_name = "DIR")]
    spire: Option<PathBuf>,
    /// Folder with etcd
    #[arg(long, value_name = "DIR")]
    etcd: Option<PathBuf>,
    /// Folder with another build of chancery and chancery-agent, which is measured too
    #[arg(long, value_name = "DIR")]
    other: Option<PathBuf>,
    /// Measure SPIRE only on SQLite, and only print the tables
    #[arg(long)]
    no_postgres: bool,
    /// Write the measured rows into the page, also with --only or --no-postgres; other rows stay
    #[arg(long)]
    write: bool,
    #[command(flatten)]
    runs: Runs,
    #[command(flatten)]
    size: hosts::Size,
}

/// Which rows to measure, and how long.
#[derive(Debug, clap::Args)]
pub struct Runs {
    /// Measure only the row with this name, or else those whose name contains this text, and only
    /// print them; repeatable. `compare` also has the tables `hosts`, `operations` and `agents`, and
    /// the rows `idle`, `write` and `pause`
    #[arg(long, value_name = "TEXT")]
    pub only: Vec<String>,
    /// Seconds of each measurement at the highest rate; those at 20 a second take three times as long,
    /// and those of idling and lone writes ten times
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Measurements of each row; the table has their median. The polls are measured once, for 10 s
    /// times this number
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=99))]
    pub rounds: u64,
}

impl Runs {
    fn texts(&self) -> Vec<&str> {
        self.only.iter().map(String::as_str).collect()
    }
}

/// What `--only` has selected.
struct Chosen {
    agents: bool,
    operations: Vec<&'static rows::Row>,
    raft: Vec<raft::Row>,
    hosts: bool,
}

impl Chosen {
    fn of(plan: &Plan) -> anyhow::Result<Self> {
        let mut texts = plan.runs.texts();
        let is_all = texts.is_empty();
        let mut take = |word: &str| texts.extract_if(.., |text| *text == word).count() > 0;
        // Without etcd, a whole run leaves its table as it is.
        let has_all_raft = is_all && plan.etcd.is_some();
        let raft = raft::Row::ALL.into_iter();
        let raft = raft
            .filter(|row| take(row.word()) || has_all_raft)
            .collect();
        let agents = take("agents") || is_all;
        let hosts = take("hosts") || is_all;
        let operations = match (take("operations") || is_all, texts.is_empty()) {
            (true, _) => rows::chosen(&[])?,
            (false, true) => Vec::new(),
            (false, false) => rows::chosen(&texts)?,
        };
        Ok(Self {
            agents,
            operations,
            raft,
            hosts,
        })
    }
}

/// Measures and prints the chosen tables. Each goes into the page as soon as it is complete, because
/// a later one may fail. `build` says how the programs were built.
///
/// # Errors
/// A program is missing, or a measurement failed.
pub async fn run(plan: &Plan, build: &'static str) -> anyhow::Result<()> {
    let chosen = Chosen::of(plan)?;
    let spire = plan.spire.as_deref().map(spire_programs).transpose()?;
    let etcd = plan.etcd.as_deref().map(etcd_programs).transpose()?;
    let other = plan.other.as_deref().map(other_programs).transpose()?;
    let report = Report { plan, build };
    if report.writes() {
        let page = root().join(PAGE);
        ensure!(
            page.is_file(),
            "{PAGE} is missing; run this in the repository"
        );
    }
    let version = |label: &str, folder: &Option<PathBuf>, program: &str| {
        let version = |folder: &PathBuf| running::version(&folder.join(program));
        let version = folder.as_ref().map(version).transpose()?;
        // etcd prints "etcd Version: 3.4.16".
        let label = |version: String| format!("{label}{}. ", version.replace(" Version:", ""));
        anyhow::Ok(version.map(label).unwrap_or_default())
    };
    let spire_version = version("SPIRE ", &spire, "spire-server")?;
    let etcd_version = version("", &etcd, "etcd")?;
    let other_version = version("Other build: ", &other, "chancery")?;
    let Runs {
        seconds, rounds, ..
    } = plan.runs;
    let lengths = format!("--seconds {seconds} --rounds {rounds}");

    if chosen.agents || !chosen.operations.is_empty() {
        let programs = spire.as_deref();
        let programs = programs.context("these rows need SPIRE; set SPIRE_BIN_DIR or --spire")?;
        let bench = Bench::new(&plan.runs)?;
        let ca = bench.ca();
        let sqlite = Spire::start(programs, "", Some(&ca), None).await?;
        // First: the rows of the servers leave agents and deleted entries behind.
        if chosen.agents {
            let cluster = bench.cluster(Keys::Memory, &bin_dir()?)?;
            let table = agents::table(&plan.runs, &cluster, &sqlite).await?;
            report.add(&table, &spire_version, &format!("--seconds {seconds}"))?;
        }
        if !chosen.operations.is_empty() {
            let mut versions = spire_version.clone();
            let mut replicated = None;
            if !plan.no_postgres {
                let postgres = Postgres::start().await?;
                versions = format!("{versions}PostgreSQL {}.", postgres.version()?);
                let spire = Spire::start(programs, "", Some(&ca), Some(&postgres)).await?;
                replicated = Some((spire, postgres));
            }
            let peers = servers::Peers {
                sqlite: &sqlite,
                other: other.as_deref(),
                replicated: replicated
                    .as_ref()
                    .map(|(spire, postgres)| (spire, postgres)),
            };
            let table = servers::table(&plan.runs, &bench, &chosen.operations, &peers)?;
            report.add(&table, &versions, &lengths)?;
        }
    }
    if !chosen.raft.is_empty() {
        let table = raft::table(&plan.runs, &chosen.raft, etcd.as_deref(), other.as_deref());
        report.add(&table.await?, &(etcd_version + &other_version), &lengths)?;
    }
    if chosen.hosts {
        let table = hosts::table(&plan.size, spire.as_deref(), other.as_deref()).await?;
        let hosts::Size {
            hosts,
            spire_hosts,
            lifetime,
        } = plan.size;
        let flags = format!("--hosts {hosts} --spire-hosts {spire_hosts} --lifetime {lifetime}");
        report.add(&table, &(spire_version + &other_version), &flags)?;
    }
    Ok(())
}

/// Prints tables, and writes them into the page.
struct Report<'a> {
    plan: &'a Plan,
    build: &'static str,
}

impl Report<'_> {
    fn writes(&self) -> bool {
        self.plan.write || (self.plan.runs.only.is_empty() && !self.plan.no_postgres)
    }

    /// `versions` names the other programs, and `flags` are those that affect the table.
    #[allow(clippy::print_stdout, reason = "the result")]
    fn add(&self, table: &Table, versions: &str, flags: &str) -> anyhow::Result<()> {
        let command = format!("make compare ARGS='{flags}'");
        let settings = Settings::now(&command, self.build, &std::env::temp_dir())
            .with_commit_of(&running::version(&bin_dir()?.join("chancery"))?);
        let note = format!(
            "{}
{settings}",
            versions.trim()
        );
        println!(
            "{table}
{note}"
        );
        if !self.writes() {
            return Ok(());
        }
        let path = root().join(PAGE);
        let page = std::fs::read_to_string(&path).context(PAGE)?;
        let text = table.merged(section(&page, table.section).context(PAGE)?, &note);
        std::fs::write(&path, replace_section(&page, table.section, &text)?).context(PAGE)
    }
}

fn spire_programs(folder: &Path) -> anyhow::Result<PathBuf> {
    for program in ["spire-server", "spire-agent"] {
        ensure!(
            folder.join(program).is_file(),
            "{} has no {program}; set SPIRE_BIN_DIR to the folder `bin` of a release of SPIRE",
            folder.display()
        );
    }
    Ok(std::path::absolute(folder)?)
}

fn etcd_programs(folder: &Path) -> anyhow::Result<PathBuf> {
    ensure!(
        folder.join("etcd").is_file(),
        "{} has no program `etcd`; set ETCD_BIN_DIR or --etcd to the folder that has it",
        folder.display()
    );
    Ok(std::path::absolute(folder)?)
}

/// The absolute path of a folder with another build of Chancery.
fn other_programs(folder: &Path) -> anyhow::Result<PathBuf> {
    ensure!(
        folder.join("chancery").is_file(),
        "{} has no program `chancery`; set OTHER_BIN_DIR or --other to a folder such as `scripts/bin-dir` prints",
        folder.display()
    );
    Ok(std::path::absolute(folder)?)
}

/// The lowest value, the median and the highest.
fn spread(values: impl Iterator<Item = f64>) -> Option<[f64; 3]> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let median = *values.get(values.len() / 2)?;
    Some([*values.first()?, median, *values.last()?])
}

/// A number with two significant digits, or as a whole number from 10 on.
fn rounded(number: f64) -> String {
    match number {
        ..0.995 => format!("{number:.2}"),
        0.995..9.95 => format!("{number:.1}"),
        _ => crate::ratios::grouped(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounded_any_size_keeps_two_digits() {
        let texts = [0.456, 0.999, 4.04, 9.96, 1234.5].map(rounded);
        assert_eq!(texts, ["0.46", "1.0", "4.0", "10", "1,234"]);
    }

    #[test]
    fn spread_of_unsorted_values_has_the_median() {
        assert_eq!(spread([9.0, 1.0, 2.0].into_iter()), Some([1.0, 2.0, 9.0]));
        assert_eq!(spread(std::iter::empty()), None);
    }

    #[test]
    fn spire_programs_empty_folder_says_what_to_set() {
        let folder = tempfile::tempdir().unwrap();
        let error = spire_programs(folder.path()).unwrap_err().to_string();
        assert!(error.contains("has no spire-server; set SPIRE_BIN_DIR"));
    }

    #[test]
    fn chosen_words_select_tables_and_other_texts_select_operations() {
        #[derive(clap::Parser)]
        struct Args {
            #[command(flatten)]
            plan: Plan,
        }
        let chosen = |flags: &str| {
            let args: Args = clap::Parser::parse_from(flags.split(' '));
            let chosen = Chosen::of(&args.plan).unwrap();
            (
                chosen.hosts,
                chosen.agents,
                chosen.raft.len(),
                chosen.operations.len(),
            )
        };
        let all = rows::chosen(&[]).unwrap().len();
        assert_eq!(chosen("compare"), (true, true, 0, all));
        assert_eq!(chosen("compare --etcd bin"), (true, true, 3, all));
        assert_eq!(chosen("compare --only hosts"), (true, false, 0, 0));
        assert_eq!(chosen("compare --only operations"), (false, false, 0, all));
        assert_eq!(
            chosen("compare --only pause --only JWT"),
            (false, false, 1, 2)
        );
    }
}
