//! Processor time of the servers for each operation of `chancery-load`.

use std::fmt::Write as _;

use anyhow::Context as _;

use super::postgres::Postgres;
use super::rows::{Bench, Cost, Keys, Row};
use super::spire::Spire;
use super::{Runs, rounded, spread};
use crate::cluster::{Cluster, bin_dir};

/// The SPIRE servers that are compared.
pub(super) struct Peers<'a> {
    pub(super) sqlite: &'a Spire,
    /// SPIRE on PostgreSQL.
    pub(super) replicated: Option<(&'a Spire, &'a Postgres)>,
}

/// Measures these rows.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) fn table(
    runs: &Runs,
    bench: &Bench<'_>,
    rows: &[&Row],
    peers: &Peers<'_>,
) -> anyhow::Result<String> {
    let (names, rules) = match peers.replicated {
        Some(_) => (" with PostgreSQL, µs | ratio |", " ---: | ---: |"),
        None => ("", ""),
    };
    let mut table = format!(
        "| operation | Chancery, a second | SPIRE, a second | Chancery, µs | SPIRE, µs | ratio |{names}\n\
         | --- | ---: | ---: | ---: | ---: | ---: |{rules}\n",
    );
    let mut number = 0;
    for group in rows.chunk_by(|a, b| a.keys == b.keys) {
        let cluster = bench.cluster(group[0].keys, &bin_dir()?)?;
        for row in group {
            number += 1;
            eprintln!("compare: {number} of {}: {}", rows.len(), row.name);
            let round = |_| round(bench, row, &cluster, peers).context(row.name);
            let rounds: Vec<_> = (0..runs.rounds).map(round).collect::<Result<_, _>>()?;
            let line = line(row.name, &rounds).context("no round")?;
            // A later row may fail.
            eprintln!("compare: {line}");
            writeln!(table, "{line}")?;
        }
    }
    if rows.iter().any(|row| row.keys != Keys::Memory) {
        table.push_str("\nSPIRE has no key manager for PKCS#11, so its keys are in memory in the rows with SoftHSM too.\n");
    }
    Ok(table)
}

/// The costs of Chancery, of SPIRE on SQLite, and of SPIRE on PostgreSQL if it runs.
fn round(
    bench: &Bench<'_>,
    row: &Row,
    cluster: &Cluster,
    peers: &Peers<'_>,
) -> anyhow::Result<Vec<Cost>> {
    let measure = |spire: &Spire, database| {
        let socket = format!("--admin-socket={}", spire.admin_socket().display());
        bench.measure(
            row,
            &[format!("--server={}", spire.address()), socket],
            database,
        )
    };
    let mut costs = vec![
        bench.measure_cluster(row, cluster).context("Chancery")?,
        measure(peers.sqlite, None).context("SPIRE on SQLite")?,
    ];
    if let Some((spire, postgres)) = peers.replicated {
        costs.push(measure(spire, Some(postgres)).context("SPIRE on PostgreSQL")?);
    }
    Ok(costs)
}

/// A line of the table, from the results of [`round`].
fn line(name: &str, rounds: &[Vec<Cost>]) -> Option<String> {
    let median = |of: usize, figure: fn(Cost) -> f64| {
        let [_, median, _] = spread(rounds.iter().map(|round| figure(round[of])))?;
        Some(rounded(median))
    };
    let mut cells = vec![
        name.to_owned(),
        median(0, |cost| cost.per_second)?,
        median(1, |cost| cost.per_second)?,
        median(0, |cost| cost.microseconds)?,
    ];
    for of in 1..rounds.first()?.len() {
        let ratio = |round: &Vec<Cost>| round[of].microseconds / round[0].microseconds;
        let [low, middle, high] = spread(rounds.iter().map(ratio))?.map(rounded);
        cells.push(median(of, |cost| cost.microseconds)?);
        cells.push(format!("**{middle}** ({low} to {high})"));
    }
    Some(format!("| {} |", cells.join(" | ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_divides_the_costs_of_the_same_round() {
        let round = |costs: [f64; 3]| {
            Vec::from(costs.map(|microseconds| Cost {
                microseconds,
                per_second: 1e6 / microseconds,
            }))
        };
        let rounds = [[10.0, 40.0, 80.0], [20.0, 40.0, 80.0], [40.0, 400.0, 40.0]].map(round);
        assert_eq!(
            line("a", &rounds).unwrap(),
            "| a | 50,000 | 25,000 | 20 | 40 | **4.0** (2.0 to 10) | 80 | **4.0** (1.0 to 8.0) |"
        );
    }
}
