//! What operations cost in Chancery and in stock SPIRE, measured in turn on the same machine.
//!
//! | module | what it does |
//! | --- | --- |
//! | `servers` | the table of the servers' processor time |
//! | `agents` | the table of the two agents |
//! | `spire`, `postgres` | run the other programs |
//! | `usage` | processor time and memory of processes |

mod agents;
mod postgres;
mod servers;
mod spire;
mod usage;

use std::path::Path;

use anyhow::ensure;

use self::postgres::Postgres;
use self::spire::Spire;
use crate::cluster::{Cluster, Options};

/// What to compare, and how long.
#[derive(Debug, clap::Args)]
pub struct Plan {
    /// Folder with spire-server and spire-agent
    #[arg(long, value_name = "DIR")]
    pub spire: std::path::PathBuf,
    /// Measure only the rows whose name contains this text, and only print them; `agents` is the
    /// table of the agents
    #[arg(long, value_name = "TEXT")]
    pub only: Option<String>,
    /// Seconds of each measurement at the highest rate; the others take three times as long
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Measurements of each row; the table has their median
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=99))]
    pub rounds: u64,
}

/// Both tables and the versions of the other programs, as Markdown.
///
/// # Errors
/// A program is missing, or a measurement failed.
pub async fn tables(plan: &Plan) -> anyhow::Result<String> {
    check_programs(&plan.spire)?;
    let cluster = Cluster::start(&Options {
        keys: "memory",
        extra: "\n[ratelimit]\nattestation = false\nsigning = false\n",
        ..Options::default()
    })?;
    let sqlite = Spire::start(&plan.spire, None).await?;
    let mut parts = Vec::new();
    // First: the rows of the servers leave agents and deleted entries behind.
    if plan.only.as_deref().is_none_or(|only| only == "agents") {
        parts.push(agents::table(plan, &cluster, &sqlite).await?);
    }
    let postgres = Postgres::start().await?;
    if plan.only.as_deref() != Some("agents") {
        let replicated = Spire::start(&plan.spire, Some(&postgres)).await?;
        let peers = servers::Peers {
            cluster: &cluster,
            sqlite: &sqlite,
            replicated: &replicated,
            postgres: &postgres,
        };
        parts.insert(0, servers::table(plan, &peers)?);
    }
    let (spire, postgres) = (sqlite.version()?, postgres.version()?);
    parts.push(format!("SPIRE {spire}, PostgreSQL {postgres}."));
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
