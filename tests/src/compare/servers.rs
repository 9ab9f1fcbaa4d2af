//! Processor time of the servers for each operation of `chancery-load`.

use std::fmt::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_load::report::Report;

use super::postgres::Postgres;
use super::spire::Spire;
use super::{Plan, rounded, spread, usage};
use crate::cluster::{Cluster, bin_dir, text};

/// The servers that are compared.
pub(super) struct Peers<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) sqlite: &'a Spire,
    /// SPIRE on `postgres`.
    pub(super) replicated: &'a Spire,
    pub(super) postgres: &'a Postgres,
}

struct Row {
    name: &'static str,
    scenario: &'static str,
    /// Calls a second that are due. Above [`LOW_RATE`], more than any of the servers handles.
    rate: u32,
    /// SVIDs or entries in a call.
    batch: u32,
    /// A setting for Chancery alone.
    own: Option<&'static str>,
}

const LOW_RATE: u32 = 20;

const fn row(name: &'static str, scenario: &'static str, rate: u32, batch: u32) -> Row {
    Row {
        name,
        scenario,
        rate,
        batch,
        own: None,
    }
}

#[rustfmt::skip]
const ROWS: [Row; 9] = [
    Row { own: Some("api=chancery"), ..row("X.509-SVIDs for `chancery-agent`, 50 a call", "sign", 2_000, 50) },
    row("X.509-SVIDs by SPIRE's API, 1 a call", "sign", 30_000, 1),
    row("JWT-SVIDs", "jwt", 30_000, 1),
    row("polls of stock agents", "sync", 30_000, 1),
    row("attestations at 20 a second", "attest", LOW_RATE, 1),
    row("new entries at 20 a second", "register", LOW_RATE, 1),
    row("attestations", "attest", 1_500, 1),
    row("new entries, 1 a call", "register", 10_000, 1),
    row("new entries, 50 a call", "register", 800, 50),
];

/// One measurement, for each SVID, entry or other operation.
#[derive(Clone, Copy)]
struct Cost {
    microseconds: f64,
    per_second: f64,
}

/// Measures the rows of the plan.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) fn table(plan: &Plan, peers: &Peers<'_>) -> anyhow::Result<String> {
    let mut table = String::from(
        "| operation | Chancery, a second | SPIRE, a second | Chancery, µs | SPIRE, µs | ratio \
         | with PostgreSQL, µs | ratio |\n| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |\n",
    );
    let only = plan.only.as_deref().unwrap_or_default();
    let rows: Vec<_> = ROWS.iter().filter(|row| row.name.contains(only)).collect();
    ensure!(!rows.is_empty(), "no row has {only:?} in its name");
    for (at, row) in rows.iter().enumerate() {
        eprintln!("compare: {} of {}: {}", at + 1, rows.len(), row.name);
        let round = |_| row.round(plan, peers).with_context(|| row.name);
        let rounds: Vec<_> = (0..plan.rounds).map(round).collect::<Result<_, _>>()?;
        writeln!(table, "{}", line(row.name, &rounds).context("no round")?)?;
    }
    Ok(table)
}

/// A line of the table. Each round has the costs of Chancery, SPIRE on SQLite and on PostgreSQL.
fn line(name: &str, rounds: &[[Cost; 3]]) -> Option<String> {
    let median = |of: usize, figure: fn(Cost) -> f64| {
        let [_, median, _] = spread(rounds.iter().map(|round| figure(round[of])))?;
        Some(rounded(median))
    };
    let ratio = |of: usize| {
        let ratio = |round: &[Cost; 3]| round[of].microseconds / round[0].microseconds;
        let [low, median, high] = spread(rounds.iter().map(ratio))?.map(rounded);
        Some(format!("**{median}** ({low} to {high})"))
    };
    let cells = [
        name.to_owned(),
        median(0, |cost| cost.per_second)?,
        median(1, |cost| cost.per_second)?,
        median(0, |cost| cost.microseconds)?,
        median(1, |cost| cost.microseconds)?,
        ratio(1)?,
        median(2, |cost| cost.microseconds)?,
        ratio(2)?,
    ];
    Some(format!("| {} |", cells.join(" | ")))
}

impl Row {
    fn round(&self, plan: &Plan, peers: &Peers<'_>) -> anyhow::Result<[Cost; 3]> {
        let file = peers.cluster.dir().join("cluster.json");
        let mut chancery = vec!["--cluster".to_owned(), file.display().to_string()];
        chancery.extend(self.own.map(|setting| format!("--set={setting}")));
        let spire = |spire: &Spire| {
            let socket = format!("--admin-socket={}", spire.admin_socket().display());
            [format!("--server={}", spire.address()), socket]
        };
        Ok([
            self.measure(plan, &chancery, None).context("Chancery")?,
            self.measure(plan, &spire(peers.sqlite), None)
                .context("SPIRE on SQLite")?,
            self.measure(plan, &spire(peers.replicated), Some(peers.postgres))
                .context("SPIRE on PostgreSQL")?,
        ])
    }

    fn measure(
        &self,
        plan: &Plan,
        target: &[String],
        database: Option<&Postgres>,
    ) -> anyhow::Result<Cost> {
        let folder = tempfile::tempdir()?;
        let seconds = plan.seconds * if self.rate == LOW_RATE { 3 } else { 1 };
        let mut command = Command::new(bin_dir()?.join("chancery-load"));
        command.current_dir(folder.path()).stdin(Stdio::null());
        command.args(["run", "--scenario", self.scenario, "--report", "."]);
        command
            .args(["--set=warmup=1s", "--set=in_flight=32"])
            .args(target);
        command.arg(format!("--set=duration={seconds}s"));
        command.arg(format!("--set=rate={}", self.rate));
        command.arg(format!("--set=batch={}", self.batch));
        if database.is_some() {
            // Only the measured period counts, not the work before and after it.
            for (at, file) in [(0, "before"), (seconds, "after")] {
                command.arg(format!(
                    "--exec={at}s: cat /proc/[0-9]*/stat >{file} 2>/dev/null || :"
                ));
            }
        }
        // The exit code says that the rate was not reached, which is intended.
        let output = command.output().context("chancery-load")?;
        let report = Report::read(folder.path()).with_context(|| text(&output))?;
        let (done, failed) = (report.all.done, report.all.failed);
        ensure!(done > 100 * failed, "calls failed: {}", text(&output));
        let milliseconds = report.cpu_ms_per_operation;
        let mut milliseconds = milliseconds.context("the report has no processor time")?;
        if let Some(database) = database {
            let used = |file| {
                let stats = std::fs::read_to_string(folder.path().join(file))?;
                anyhow::Ok(usage::time_with_children(&stats, &database.pids()))
            };
            let used = used("after")?.saturating_sub(used("before")?);
            milliseconds += 1000.0 * used.as_secs_f64() / done as f64;
        }
        Ok(Cost {
            microseconds: 1000.0 * milliseconds / f64::from(self.batch),
            per_second: report.all.rate * f64::from(self.batch),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_divides_the_costs_of_the_same_round() {
        let round = |costs: [f64; 3]| {
            costs.map(|microseconds| Cost {
                microseconds,
                per_second: 1e6 / microseconds,
            })
        };
        let rounds = [[10.0, 40.0, 80.0], [20.0, 40.0, 80.0], [40.0, 400.0, 40.0]].map(round);
        assert_eq!(
            line("a", &rounds).unwrap(),
            "| a | 50,000 | 25,000 | 20 | 40 | **4.0** (2.0 to 10) | 80 | **4.0** (1.0 to 8.0) |"
        );
    }
}
