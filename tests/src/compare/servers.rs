//! Processor time of the servers for each operation of `chancery-load`.

use std::path::Path;

use anyhow::Context as _;

use super::postgres::Postgres;
use super::rows::{self, Bench, Cost, JWT_P99, Row};
use super::spire::Spire;
use super::table::Table;
use super::{Runs, rounded, spread};
use crate::cluster::{Cluster, bin_dir};

const COLUMNS: [&str; 8] = [
    "operation",
    "Chancery, a second",
    "SPIRE, a second",
    "Chancery, µs",
    "SPIRE, µs",
    "ratio",
    "with PostgreSQL, µs",
    "ratio",
];

/// The servers that are compared.
pub(super) struct Peers<'a> {
    pub(super) sqlite: &'a Spire,
    /// SPIRE on PostgreSQL.
    pub(super) replicated: Option<(&'a Spire, &'a Postgres)>,
    /// Folder with another build of Chancery.
    pub(super) other: Option<&'a Path>,
}

/// Measures these rows.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) fn table(
    runs: &Runs,
    bench: &Bench<'_>,
    rows: &[&Row],
    peers: &Peers<'_>,
) -> anyhow::Result<Table> {
    let mut table = Table::new("spire", &COLUMNS);
    table.is_whole = rows.len() == rows::chosen(&[])?.len();
    if peers.other.is_some() {
        table.print_also(&["other build, µs", "ratio"]);
    }
    let mut number = 0;
    for group in rows.chunk_by(|a, b| a.keys == b.keys) {
        let start = |programs: &Path| bench.cluster(group[0].keys, programs);
        let cluster = start(&bin_dir()?)?;
        let other = peers.other.map(start).transpose()?;
        for row in group {
            number += 1;
            eprintln!("compare: {number} of {}: {}", rows.len(), row.name);
            let round = |_| round(bench, row, &cluster, other.as_ref(), peers).context(row.name);
            let rounds: Vec<_> = (0..row.rounds(runs)).map(round).collect::<Result<_, _>>()?;
            let line = line(row.name, &rounds).context("no round")?;
            for mut cells in std::iter::once(line).chain(latency_line(&rounds[0])) {
                if peers.replicated.is_none() {
                    cells.splice(6..6, [String::new(), String::new()]);
                }
                // A later row may fail.
                eprintln!("compare: {}", cells.join(" | "));
                table.push(cells);
            }
        }
    }
    Ok(table)
}

/// The costs of Chancery, of SPIRE on SQLite, and, if they run, of SPIRE on PostgreSQL and of `other`.
fn round(
    bench: &Bench<'_>,
    row: &Row,
    cluster: &Cluster,
    other: Option<&Cluster>,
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
    // The two builds follow each other, because the speed of a shared machine changes.
    let other = other
        .map(|other| bench.measure_cluster(row, other))
        .transpose()
        .context("the other Chancery")?;
    let mut costs = vec![
        bench.measure_cluster(row, cluster).context("Chancery")?,
        measure(peers.sqlite, None).context("SPIRE on SQLite")?,
    ];
    if let Some((spire, postgres)) = peers.replicated {
        costs.push(measure(spire, Some(postgres)).context("SPIRE on PostgreSQL")?);
    }
    costs.extend(other);
    Ok(costs)
}

/// A line of the table, from the results of [`round`].
fn line(name: &str, rounds: &[Vec<Cost>]) -> Option<Vec<String>> {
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
        cells.push(match rounds.len() {
            1 => format!("**{middle}**"),
            _ => format!("**{middle}** ({low} to {high})"),
        });
    }
    Some(cells)
}

/// The line with the latencies of a round, if it has any. Its ratios are not bold, so the chart leaves
/// them out.
fn latency_line(round: &[Cost]) -> Option<Vec<String>> {
    let own = round.first()?.jwt_p99?;
    let mut cells = vec![JWT_P99.into(), String::new(), String::new(), rounded(own)];
    for cost in &round[1..] {
        cells.extend([cost.jwt_p99?, cost.jwt_p99? / own].map(rounded));
    }
    Some(cells)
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
                jwt_p99: Some(100.0 * microseconds),
            }))
        };
        let rounds = [[10.0, 40.0, 80.0], [20.0, 40.0, 80.0], [40.0, 400.0, 40.0]].map(round);
        assert_eq!(
            line("a", &rounds).unwrap().join(" | "),
            "a | 50,000 | 25,000 | 20 | 40 | **4.0** (2.0 to 10) | 80 | **4.0** (1.0 to 8.0)"
        );
        assert_eq!(
            latency_line(&rounds[0]).unwrap(),
            [JWT_P99, "", "", "1,000", "4,000", "4.0", "8,000", "8.0"]
        );
    }
}
