//! What operations cost in Chancery, and in stock SPIRE or another build of Chancery, measured in
//! turn on the same machine.
//!
//! | module | what it does |
//! | --- | --- |
//! | `rows` | the operations, and the measurement of one |
//! | `servers` | the table of the servers' processor time beside SPIRE's |
//! | `agents` | the table of the two agents |
//! | `release` | the table beside another build, and its judgement |
//! | `spire`, `postgres` | run the other programs |
//! | `usage` | processor time and memory of processes |

mod agents;
mod postgres;
pub mod release;
mod rows;
mod servers;
mod spire;
mod usage;

use std::path::{Path, PathBuf};

use anyhow::ensure;

use self::postgres::Postgres;
use self::rows::{Bench, Keys};
use self::spire::Spire;
use crate::cluster::bin_dir;

/// The value of `--only` for the table of the agents.
const AGENTS: &str = "agents";

/// SPIRE's programs, and what to measure.
#[derive(Debug, clap::Args)]
pub struct Plan {
    /// Folder with spire-server and spire-agent
    #[arg(long, value_name = "DIR")]
    pub spire: PathBuf,
    /// Measure SPIRE only on SQLite, and only print the tables
    #[arg(long)]
    pub no_postgres: bool,
    /// Also measure the `chancery` in this folder, and only print the tables
    #[arg(long, value_name = "DIR")]
    pub other: Option<PathBuf>,
    /// What to measure.
    #[command(flatten)]
    pub runs: Runs,
}

/// Which rows to measure, and how long.
#[derive(Debug, clap::Args)]
pub struct Runs {
    /// Measure only the row with this name, or else those whose name contains this text, and only
    /// print them; repeatable. Beside SPIRE, `agents` is the table of the agents
    #[arg(long, value_name = "TEXT")]
    pub only: Vec<String>,
    /// Seconds of each measurement at the highest rate; those at 20 a second take three times as long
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

/// Both tables and the versions of the other programs, as Markdown.
///
/// # Errors
/// A program is missing, or a measurement failed.
pub async fn tables(plan: &Plan) -> anyhow::Result<String> {
    check_programs(&plan.spire)?;
    let other = plan.other.as_deref().map(other_programs).transpose()?;
    let (runs, mut texts) = (&plan.runs, plan.runs.texts());
    let has_agents = texts.is_empty() || texts.contains(&AGENTS);
    texts.retain(|text| *text != AGENTS);
    let has_servers = runs.only.is_empty() || !texts.is_empty();
    let (rows, bench) = (rows::chosen(&texts)?, Bench::new(runs)?);
    let sqlite = Spire::start(&plan.spire, &bench.ca(), None).await?;
    let (mut parts, mut versions) = (Vec::new(), format!("SPIRE {}", sqlite.version()?));
    // First: the rows of the servers leave agents and deleted entries behind.
    if has_agents {
        let cluster = bench.cluster(Keys::Memory, &bin_dir()?)?;
        parts.push(agents::table(runs, &cluster, &sqlite).await?);
    }
    if has_servers {
        let mut replicated = None;
        if !plan.no_postgres {
            let postgres = Postgres::start().await?;
            versions = format!("{versions}, PostgreSQL {}", postgres.version()?);
            let spire = Spire::start(&plan.spire, &bench.ca(), Some(&postgres)).await?;
            replicated = Some((spire, postgres));
        }
        let peers = servers::Peers {
            sqlite: &sqlite,
            other: other.as_deref(),
            replicated: replicated
                .as_ref()
                .map(|(spire, postgres)| (spire, postgres)),
        };
        parts.insert(0, servers::table(runs, &bench, &rows, &peers)?);
    }
    parts.push(format!("{versions}."));
    Ok(parts.join("\n"))
}

fn check_programs(folder: &Path) -> anyhow::Result<()> {
    for program in ["spire-server", "spire-agent"] {
        ensure!(
            folder.join(program).is_file(),
            "{} has no {program}; set SPIRE_BIN_DIR to the folder `bin` of a release of SPIRE",
            folder.display()
        );
    }
    Ok(())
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
    fn check_programs_empty_folder_says_what_to_set() {
        let folder = tempfile::tempdir().unwrap();
        let error = check_programs(folder.path()).unwrap_err().to_string();
        assert!(error.contains("has no spire-server; set SPIRE_BIN_DIR"));
    }
}
