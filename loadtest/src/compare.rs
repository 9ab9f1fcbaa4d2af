//! Compares two reports.

use crate::report::{Phase, Point, Report, aligned, duration};

/// Shortest curve from which a standard error is calculated.
const POINTS_MIN: usize = 3;
/// Width of the bounds in standard errors. Two on each side cover 95 % of random variation.
const ERRORS: f64 = 2.0;

/// The ratio of two figures, with its bounds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ratio {
    /// The second figure divided by the first.
    pub value: f64,
    /// From the variation of both curves; `None` if they are too short.
    pub bounds: Option<(f64, f64)>,
}

impl Ratio {
    /// The ratio of two figures, with the curves that they summarize.
    pub fn new(first: f64, second: f64, curves: (&[f64], &[f64])) -> Option<Self> {
        if !(first > 0.0 && second > 0.0) {
            return None;
        }
        let value = second / first;
        let errors = standard_error(curves.0).zip(standard_error(curves.1));
        let bounds = errors.map(|(first, second)| {
            let factor = (ERRORS * first.hypot(second)).exp();
            (value / factor, value * factor)
        });
        Some(Self { value, bounds })
    }
}

impl std::fmt::Display for Ratio {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.2}x", self.value)?;
        match self.bounds {
            Some((low, high)) => write!(f, " ({low:.2} to {high:.2})"),
            None => Ok(()),
        }
    }
}

/// Standard error of the mean logarithm, because the result is a ratio.
fn standard_error(of: &[f64]) -> Option<f64> {
    let logs: Vec<_> = of
        .iter()
        .filter(|value| **value > 0.0)
        .map(|value| value.ln())
        .collect();
    if logs.len() < POINTS_MIN {
        return None;
    }
    let count = logs.len() as f64;
    let mean = logs.iter().sum::<f64>() / count;
    let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
    Some((variance / count).sqrt())
}

/// A figure to compare.
struct Figure {
    name: &'static str,
    show: fn(f64) -> String,
    of: fn(&Report) -> Option<f64>,
    at: fn(&Point) -> Option<f64>,
}

const FIGURES: [Figure; 6] = [
    Figure {
        name: "operations a second",
        show: |rate| format!("{rate:.1}"),
        of: |report| Some(report.all.rate),
        at: |point| Some(point.rate),
    },
    Figure {
        name: "latency p50",
        show: duration,
        of: |report| Some(report.all.latency.p50),
        at: |point| Some(point.latency_ms?.0),
    },
    Figure {
        name: "latency p99",
        show: duration,
        of: |report| Some(report.all.latency.p99),
        at: |point| Some(point.latency_ms?.1),
    },
    Figure {
        name: "latency p99.9",
        show: duration,
        of: |report| Some(report.all.latency.p999),
        at: |_| None,
    },
    Figure {
        name: "processor time an operation",
        show: duration,
        of: |report| report.cpu_ms_per_operation,
        at: |point| point.cpu_ms,
    },
    Figure {
        name: "memory of the servers, MiB",
        show: |bytes| format!("{:.0}", bytes / f64::from(1 << 20)),
        of: memory,
        at: |_| None,
    },
];

fn memory(report: &Report) -> Option<f64> {
    // The last process is this program.
    let (_, servers) = report.processes.split_last()?;
    let bytes: u64 = servers.iter().map(|server| server.memory_max_bytes).sum();
    (bytes > 0).then_some(bytes as f64)
}

/// A table of both reports, after warnings about differences between them.
pub fn compare(names: [&str; 2], reports: [&Report; 2]) -> String {
    let [first, second] = reports;
    let mut text = String::new();
    for difference in differences(first, second) {
        text.push_str(&format!("warning: {difference}\n"));
    }
    let header = ["", names[0], names[1], "second / first"];
    let [a, b] = reports.map(|report| report.servers.version.as_deref().unwrap_or("not told"));
    let servers = ["servers", a, b, ""];
    let mut rows = vec![header.map(str::to_owned), servers.map(str::to_owned)];
    for figure in FIGURES {
        let values = reports.map(figure.of);
        let curve = |report: &Report| -> Vec<f64> {
            let measured = report.curve.iter().filter(|point| point.is_measured);
            measured.filter_map(figure.at).collect()
        };
        let shown = |value: Option<f64>| value.map_or("-".to_owned(), figure.show);
        let ratio = values[0].zip(values[1]);
        let ratio = ratio.and_then(|(a, b)| Ratio::new(a, b, (&curve(first), &curve(second))));
        rows.push([
            figure.name.to_owned(),
            shown(values[0]),
            shown(values[1]),
            ratio.map_or("-".to_owned(), |ratio| ratio.to_string()),
        ]);
    }
    rows.extend(phases(first, second));
    text.push_str(&aligned(&rows));
    text
}

/// A row for each phase of a swarm that both reports have.
fn phases(first: &Report, second: &Report) -> Vec<[String; 4]> {
    let (Some(first), Some(second)) = (&first.swarm, &second.swarm) else {
        return Vec::new();
    };
    let row = |a: &Phase| {
        let b = second.phases.iter().find(|b| b.operation == a.operation)?;
        let (unit, values, show): (_, _, fn(f64) -> String) = match a.of_limit {
            Some(_) => ("a second", [a.rate, b.rate], |rate| format!("{rate:.0}")),
            None => ("p99", [a.latency.p99, b.latency.p99], duration),
        };
        let ratio = Ratio::new(values[0], values[1], (&[], &[]));
        Some([
            format!("{} {unit}", a.name),
            show(values[0]),
            show(values[1]),
            ratio.map_or("-".to_owned(), |ratio| ratio.to_string()),
        ])
    };
    first.phases.iter().filter_map(row).collect()
}

fn differences(first: &Report, second: &Report) -> Vec<String> {
    let mut differences = Vec::new();
    if first.machine != second.machine {
        differences.push("they were measured on different machines or systems".to_owned());
    }
    let keys = |report: &Report| toml::Table::try_from(&report.scenario).unwrap_or_default();
    let (a, b) = (keys(first), keys(second));
    let differing = a
        .iter()
        .filter(|(key, value)| *key != "about" && b.get(*key) != Some(*value));
    let differing: Vec<_> = differing
        .map(|(key, value)| {
            format!(
                "{key} ({value}, {})",
                b.get(key).map_or_else(String::new, ToString::to_string)
            )
        })
        .collect();
    if !differing.is_empty() {
        differences.push(format!(
            "their scenarios differ in {}",
            differing.join(", ")
        ));
    }
    for (which, report) in [("first", first), ("second", second)] {
        if let Some((_, problem)) = report.verdict.problems.first() {
            differences.push(format!("the {which} went wrong: {problem}"));
        }
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_of_varying_curves_has_wide_bounds() {
        let calm = [10.0, 10.0, 10.0, 10.0];
        let ratio = Ratio::new(10.0, 20.0, (&calm, &[20.0; 4])).expect("is one");
        assert_eq!((ratio.value, ratio.bounds), (2.0, Some((2.0, 2.0))));
        // The logarithms are 0, ln 4, 0, ln 4: their standard deviation is 2 ln 2 / sqrt(3), and
        // the standard error half of it.
        let restless = [1.0, 4.0, 1.0, 4.0];
        let ratio = Ratio::new(10.0, 20.0, (&calm, &restless)).expect("is one");
        let factor = 4f64.powf(1.0 / 3f64.sqrt());
        let (low, high) = ratio.bounds.expect("has bounds");
        assert!(
            (low - 2.0 / factor).abs() < 1e-9 && (high - 2.0 * factor).abs() < 1e-9,
            "{low} {high}"
        );
    }

    #[test]
    fn ratio_of_short_curves_has_no_bounds() {
        let ratio = Ratio::new(10.0, 5.0, (&[1.0, 2.0], &[1.0; 9])).expect("is one");
        assert_eq!(
            ratio,
            Ratio {
                value: 0.5,
                bounds: None
            }
        );
        assert_eq!(ratio.to_string(), "0.50x");
        assert_eq!(Ratio::new(0.0, 5.0, (&[], &[])), None);
    }
}
