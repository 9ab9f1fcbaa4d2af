//! Processor time of these programs beside that of others, such as the last release.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};

use super::rows::{self, Bench, JWT_P99};
use super::{Runs, other_programs, rounded, spread};
use crate::cluster::bin_dir;

/// An operation may cost this many times as much as with the other programs.
const RATIO_MAX: f64 = 1.1;

/// The other programs, and what to measure.
#[derive(Debug, clap::Args)]
pub struct Plan {
    /// Folder with the `chancery` to compare with, built with the same profile
    #[arg(long, value_name = "DIR")]
    other: PathBuf,
    #[command(flatten)]
    runs: Runs,
}

/// The measured rows. `Display` writes them as Markdown.
pub struct Comparison(Vec<Line>);

struct Line {
    name: &'static str,
    /// Microseconds of these programs and of the others, in each round; at least one round.
    rounds: Vec<[f64; 2]>,
}

impl Comparison {
    /// Measures both sides in turn, with the same `chancery-load`.
    ///
    /// # Errors
    /// A program is missing, or a measurement failed.
    #[allow(clippy::print_stderr, reason = "progress of a long run")]
    pub fn measure(plan: &Plan) -> anyhow::Result<Self> {
        let programs = [bin_dir()?, other_programs(&plan.other)?];
        let (rows, bench) = (rows::chosen(&plan.runs.texts())?, Bench::new(&plan.runs)?);
        let mut lines = Vec::new();
        for group in rows.chunk_by(|a, b| a.keys == b.keys) {
            let start = |side: usize| bench.cluster(group[0].keys, &programs[side]);
            let clusters = [start(0)?, start(1)?];
            for row in group {
                eprintln!(
                    "compare: {} of {}: {}",
                    lines.len() + 1,
                    rows.len(),
                    row.name
                );
                let mut latencies = [Vec::new(), Vec::new()];
                lines.push(Line::measure(row.name, row.rounds(&plan.runs), |side| {
                    let cost = bench
                        .measure_cluster(row, &clusters[side])
                        .with_context(|| programs[side].display().to_string())
                        .context(row.name)?;
                    latencies[side].extend(cost.jwt_p99);
                    Ok(cost.microseconds)
                })?);
                let [own, other] = latencies;
                if !own.is_empty() {
                    lines.push(Line {
                        name: JWT_P99,
                        rounds: own.into_iter().zip(other).map(Into::into).collect(),
                    });
                }
            }
        }
        Ok(Self(lines))
    }

    /// Checks that no row has become more expensive.
    ///
    /// # Errors
    /// The error names each row that costs over 10 % more than with the other programs.
    pub fn judge(&self) -> anyhow::Result<()> {
        let over = self.0.iter().filter(|line| line.costs_too_much());
        let over: Vec<_> = over
            .map(|line| format!("  {}: {}", line.name, change(line.ratios()[1])))
            .collect();
        ensure!(
            over.is_empty(),
            "these operations cost over {:.0} % more processor time than with the other programs:\n{}",
            100.0 * (RATIO_MAX - 1.0),
            over.join("\n")
        );
        Ok(())
    }
}

impl Line {
    /// `cost` measures one side. A row that seems to cost too much gets three times as many rounds,
    /// so that a disturbance of the machine does not fail it.
    fn measure(
        name: &'static str,
        rounds: u64,
        mut cost: impl FnMut(usize) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Self> {
        let mut line = Self {
            name,
            rounds: Vec::new(),
        };
        for round in 0..3 * rounds {
            if round == rounds && !line.costs_too_much() {
                break;
            }
            let mut costs = [0.0; 2];
            // Each side is first in turn, because the second shares the machine with the first one's
            // remaining work.
            for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                costs[side] = cost(side)?;
            }
            line.rounds.push(costs);
        }
        Ok(line)
    }

    /// The lowest, median and highest ratio of the two costs of a round.
    fn ratios(&self) -> [f64; 3] {
        spread(self.rounds.iter().map(|[own, other]| own / other)).unwrap_or_default()
    }

    /// A 99th percentile varies by more than the limit from run to run, so it is only shown.
    fn costs_too_much(&self) -> bool {
        self.name != JWT_P99 && self.ratios()[1] > RATIO_MAX
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| operation | these programs, µs | the others, µs | change | rounds |"
        )?;
        writeln!(f, "| --- | ---: | ---: | ---: | ---: |")?;
        for line in &self.0 {
            let [own, other] = [0, 1].map(|side| {
                rounded(spread(line.rounds.iter().map(|round| round[side])).unwrap_or_default()[1])
            });
            let [low, median, high] = line.ratios().map(change);
            let (name, rounds) = (line.name, line.rounds.len());
            writeln!(
                f,
                "| {name} | {own} | {other} | **{median}** ({low} to {high}) | {rounds} |"
            )?;
        }
        Ok(())
    }
}

fn change(ratio: f64) -> String {
    format!("{:+.1} %", 100.0 * (ratio - 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three rounds or more, in which the other programs cost 100 and these the given amounts.
    fn line(name: &'static str, own: &[f64]) -> Line {
        let mut own = own.iter().copied().cycle();
        let cost = |side| {
            Ok(if side == 0 {
                own.next().unwrap()
            } else {
                100.0
            })
        };
        Line::measure(name, 3, cost).unwrap()
    }

    #[test]
    fn judge_names_only_the_rows_above_ten_percent() {
        let lines = [
            ("a", 111.0),
            ("b", 110.0),
            ("c", 50.0),
            ("d", 200.0),
            (JWT_P99, 200.0),
        ];
        let comparison = Comparison(lines.map(|(name, own)| line(name, &[own])).into());
        let error = comparison.judge().unwrap_err().to_string();
        let named: Vec<_> = error.lines().skip(1).collect();
        assert_eq!(named, ["  a: +11.0 %", "  d: +100.0 %"]);
        let row = "| c | 50 | 100 | **-50.0 %** (-50.0 % to -50.0 %) | 3 |";
        assert!(comparison.to_string().contains(row), "{comparison}");
    }

    #[test]
    fn judge_after_disturbed_rounds_passes() {
        let once = line("once", &[100.0, 300.0, 100.0]);
        let twice = line("twice", &[300.0, 300.0, 100.0, 100.0, 100.0, 100.0, 100.0]);
        assert_eq!((once.rounds.len(), twice.rounds.len()), (3, 9));
        Comparison(vec![once, twice]).judge().unwrap();
    }
}
