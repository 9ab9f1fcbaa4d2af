//! Throughput of a cluster of three nodes, compared with the limit of the same machine in the same
//! run.
//!
//! | module | what it does |
//! | --- | --- |
//! | `limits` | the limits of the machine |
//! | `loads` | runs `chancery-load` against a cluster |
//! | `signing`, `registry`, `fleet`, `million`, `oauth`, `platform` | the rows |

mod fleet;
mod limits;
mod loads;
mod million;
mod oauth;
mod platform;
mod registry;
mod signing;

use std::fmt;

use clap::ValueEnum;
use loads::Loads;
pub use million::Size;
pub(crate) use million::resident;

/// A figure and its limit.
#[derive(Debug, Clone)]
struct Ratio {
    /// What was measured.
    what: String,
    /// The figure, with its unit.
    figure: String,
    /// The limit, with its unit.
    limit: String,
    /// The ratio of both.
    ratio: String,
    /// The target of the ratio.
    target: &'static str,
    /// Whether the target is met.
    is_reached: bool,
}

/// Groups of rows; each group starts its own cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// SVIDs and polls for entries, on one node that has a processor for itself
    Signing,
    /// Attestations
    Attestations,
    /// SVIDs, with keys in SoftHSM
    Token,
    /// New entries
    Registry,
    /// Fleets of thousands of agents
    Fleet,
    /// A million entries, or `--entries`
    Million,
    /// The token endpoint
    Oauth,
    /// SVIDs for the tokens of a platform
    Platform,
}

/// Measured figures. `Display` writes them with their targets.
#[derive(Debug)]
pub struct Table(Vec<Ratio>);

impl Table {
    /// The table for the manual, which has no targets.
    #[must_use]
    pub fn without_targets(&self) -> String {
        let mut lines = vec![
            "| measurement | result | limit | ratio |\n| --- | ---: | ---: | ---: |\n".to_owned(),
        ];
        for row in &self.0 {
            let Ratio {
                what,
                figure,
                limit,
                ratio,
                ..
            } = row;
            // In a row without a limit, the ratio compares the figure with its target.
            let ratio = if limit.is_empty() { "" } else { ratio.as_str() };
            lines.push(format!("| {what} | {figure} | {limit} | {ratio} |\n"));
        }
        lines.concat()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| measurement | result | limit | ratio | target | met |")?;
        writeln!(f, "| --- | ---: | ---: | ---: | ---: | --- |")?;
        self.0.iter().try_for_each(|row| writeln!(f, "{row}"))
    }
}

/// The table of these parts, or of all if `only` is empty.
///
/// # Errors
/// A measurement failed.
pub async fn table(only: &[Part], seconds: u64, size: Size) -> anyhow::Result<Table> {
    let mut table = Vec::new();
    for part in Part::value_variants() {
        if !only.is_empty() && !only.contains(part) {
            continue;
        }
        let keys = if *part == Part::Token {
            "softhsm"
        } else {
            "memory"
        };
        let loads = match part {
            Part::Signing => Loads::start_apart(seconds)?,
            Part::Fleet => Loads::start_capped(seconds)?,
            Part::Platform => {
                table.push(platform::row(seconds).await?);
                continue;
            }
            Part::Oauth => {
                table.push(oauth::row(seconds).await?);
                continue;
            }
            Part::Million => {
                table.extend(million::rows(size).await?);
                continue;
            }
            _ => Loads::start(keys, seconds)?,
        };
        let rows = match part {
            Part::Signing => signing::in_memory(&loads).await?,
            Part::Attestations => signing::attestations(&loads)?,
            Part::Token => signing::in_token(&loads)?,
            Part::Registry => registry::rows(loads).await?,
            Part::Fleet => fleet::rows(&loads).await?,
            Part::Million | Part::Oauth | Part::Platform => Vec::new(),
        };
        table.extend(rows);
    }
    Ok(Table(table))
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reached = if self.is_reached { "yes" } else { "**no**" };
        let Self {
            what,
            figure,
            limit,
            ratio,
            target,
            ..
        } = self;
        write!(
            f,
            "| {what} | {figure} | {limit} | {ratio} | {target} | {reached} |"
        )
    }
}

/// A figure as a share of its limit; the target is at least `least`.
fn part(
    what: &str,
    unit: &str,
    figure: f64,
    limit: f64,
    least: f64,
    target: &'static str,
) -> Ratio {
    Ratio {
        what: what.to_owned(),
        figure: format!("{} {unit}", grouped(figure)),
        limit: format!("{} {unit}", grouped(limit)),
        ratio: format!("{:.0} %", 100.0 * figure / limit),
        target,
        is_reached: figure >= least * limit,
    }
}

/// A figure with the target of at most `most`.
fn bound(what: &str, figure: String, value: f64, most: f64, target: &'static str) -> Ratio {
    Ratio {
        what: what.to_owned(),
        figure,
        limit: String::new(),
        ratio: format!("{:.2}", value / most),
        target,
        is_reached: value <= most,
    }
}

/// Formats a number with commas between thousands.
pub(crate) fn grouped(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_below_target_is_marked() {
        let of = |figure| part("x", "/s", figure, 20_000.0, 0.5, "50 %");
        assert!(of(10_000.0).is_reached);
        let missed = of(9_999.0);
        assert!(!missed.is_reached);
        assert_eq!(
            missed.to_string(),
            "| x | 9,999 /s | 20,000 /s | 50 % | 50 % | **no** |"
        );
    }

    #[test]
    fn without_targets_row_without_limit_has_no_ratio() {
        let table = Table(vec![
            part("x", "/s", 1.0, 4.0, 0.5, "50 %"),
            bound("y", "6 s".into(), 6.0, 5.0, "5 s"),
        ]);
        let page = table.without_targets();
        let rows: Vec<_> = page.lines().skip(2).collect();
        assert_eq!(rows, ["| x | 1 /s | 4 /s | 25 % |", "| y | 6 s |  |  |"]);
    }

    #[test]
    fn grouped_large_number_has_commas() {
        assert_eq!(
            [7.0, 999.6, 1_234_567.0].map(grouped),
            ["7", "1,000", "1,234,567"]
        );
    }
}
