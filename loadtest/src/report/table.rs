//! Formats a report for a terminal.

use std::fmt::Write as _;

use super::{Phase, Report, Row, SwarmReport, phase_name};

/// Number of errors shown.
const ERRORS: usize = 8;

/// The report without its first line.
pub fn table(report: &Report) -> String {
    let mut text = String::new();
    for (_, problem) in report.verdict.problems.iter().skip(1) {
        line(&mut text, format_args!("also: {problem}"));
    }
    for warning in &report.verdict.warnings {
        line(&mut text, format_args!("warning: {warning}"));
    }
    for table in &report.tables {
        let rows = aligned(&table.rows);
        text.push_str(&format!("\n{}\n{rows}", table.title));
    }
    if let Some(swarm) = &report.swarm {
        text.push_str(&phases(swarm, phase_name(&report.scenario)));
    }
    let header = [
        "",
        "per second",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "longest",
        "failed",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    let is_one = report.operations.len() == 1;
    rows.extend(report.operations.iter().map(figures));
    if !is_one {
        rows.push(figures(&report.all));
    }
    if report.nodes.len() > 1 {
        rows.extend(report.nodes.iter().map(figures));
    }
    text.push('\n');
    text.push_str(&aligned(&rows));
    text.push('\n');
    let facts = facts(report);
    let width = facts
        .iter()
        .map(|(name, _)| name.chars().count())
        .max()
        .unwrap_or_default();
    for (name, fact) in facts {
        line(&mut text, format_args!("{name:<width$}  {fact}"));
    }
    if !report.errors.is_empty() {
        text.push('\n');
    }
    for error in report.errors.iter().take(ERRORS) {
        let (operation, message) = (error.operation.name(), &error.message);
        line(
            &mut text,
            format_args!("{} x {operation}: {}: {message}", error.count, error.code),
        );
    }
    if report.errors.len() > ERRORS {
        line(
            &mut text,
            format_args!("and {} other kinds of errors", report.errors.len() - ERRORS),
        );
    }
    text
}

/// The phases of a swarm, and the heading of what follows them.
fn phases(swarm: &SwarmReport, main: &str) -> String {
    let header = [
        "",
        "per call",
        "identities a second",
        "of the limit",
        "p50",
        "p99",
        "target",
        "met",
        "failed",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.extend(swarm.phases.iter().map(phase));
    let limit = swarm.signature_limit;
    let keys = if swarm.pkcs11 { "PKCS#11" } else { "software" };
    let verified: u64 = swarm.phases.iter().map(|phase| phase.verified).sum();
    format!(
        "\n{}\nsignature limit  {:.0} P-256 signatures a second on {} cores, {:.0} on each\n\
         targets          scaled to this limit, for {keys} keys\n\
         verified         a sample of {verified} credentials\n\n{main} in detail:\n",
        aligned(&rows),
        limit.rate,
        limit.cores,
        limit.per_core()
    )
}

fn phase(phase: &Phase) -> [String; 9] {
    let shown = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    let at = |ms| shown((phase.done > 0).then(|| duration(ms)));
    let word = |is_met| if is_met { "yes" } else { "no" }.to_owned();
    [
        phase.name.clone(),
        phase.batch.to_string(),
        format!("{:.0}", phase.rate),
        shown(phase.of_limit.map(|part| format!("{:.1} %", part * 100.0))),
        at(phase.latency.p50),
        at(phase.latency.p99),
        shown(phase.target.map(|target| target.to_string())),
        shown(phase.is_met.map(word)),
        phase.failed.to_string(),
    ]
}

/// Further figures with their names.
fn facts(report: &Report) -> Vec<(String, String)> {
    let mut facts = Vec::new();
    let mut tell = |name: &str, fact: String| facts.push((name.to_owned(), fact));
    let seconds = report.measured_s;
    match report.offered {
        Some(offered) => tell(
            "offered",
            format!("{offered:.1} a second for {seconds:.0} s"),
        ),
        None => tell("over after", format!("{seconds:.2} s")),
    }
    let agents = &report.agents;
    let each = match agents.done {
        (least, most) if least == most => least.to_string(),
        (least, most) => format!("{least} to {most}"),
    };
    let mut shares = format!("{}, operations of each {each}", agents.count);
    if let Some(index) = agents.fairness {
        shares.push_str(&format!(" (Jain's index {index:.3})"));
    }
    if report.all.done > 0 {
        let (middle, slowest) = agents.latency_ms;
        let (middle, slowest) = (duration(middle), duration(slowest));
        shares.push_str(&format!(
            "; mean latency {middle}, of the slowest agent {slowest}"
        ));
    }
    tell("agents", shares);
    if let Some(balance) = report.balance {
        let times = format!("the busiest one did {balance:.2} times the mean of all");
        tell("nodes", times);
    }
    if report.offered.is_some() {
        tell(
            "longest gap",
            format!("{} without an answer", duration(report.pause_max_ms)),
        );
    }
    if let Some(cpu) = report.cpu_ms_per_operation {
        tell(
            "cost",
            format!(
                "{} of the servers' processor time for each operation",
                duration(cpu)
            ),
        );
    }
    if let Some(cpu) = report.cpu_ms_per_host_hour {
        let time = duration(cpu);
        tell(
            "cost",
            format!("{time} of the servers' processor time for each host and hour"),
        );
    }
    for used in &report.processes {
        let memory = used.memory_max_bytes >> 20;
        tell(
            &used.name,
            format!(
                "{:.2} s of processor time, {memory} MiB at most",
                used.cpu_s
            ),
        );
    }
    for event in &report.events {
        tell(&format!("after {:.1} s", event.at_s), event.command.clone());
    }
    facts
}

fn figures(row: &Row) -> [String; 8] {
    let latency = &row.latency;
    let at = |ms: f64| {
        if row.done == 0 {
            "-".to_owned()
        } else {
            duration(ms)
        }
    };
    [
        row.name.clone(),
        format!("{:.1}", row.rate),
        at(latency.p50),
        at(latency.p90),
        at(latency.p99),
        at(latency.p999),
        at(latency.max),
        row.failed.to_string(),
    ]
}

/// Formats milliseconds with a suitable unit.
pub fn duration(ms: f64) -> String {
    match ms {
        ms if ms < 1.0 => format!("{:.0} µs", ms * 1000.0),
        ms if ms < 10.0 => format!("{ms:.2} ms"),
        ms if ms < 100.0 => format!("{ms:.1} ms"),
        ms if ms < 1000.0 => format!("{ms:.0} ms"),
        ms if ms < 10_000.0 => format!("{:.2} s", ms / 1000.0),
        ms => format!("{:.1} s", ms / 1000.0),
    }
}

/// Aligns columns: the first to the left, the others to the right.
pub(crate) fn aligned(rows: &[impl AsRef<[String]>]) -> String {
    let columns = rows.iter().map(|row| row.as_ref().len()).max();
    let widths = (0..columns.unwrap_or_default()).map(|column| {
        let cells = rows.iter().filter_map(|row| row.as_ref().get(column));
        cells
            .map(|cell| cell.chars().count())
            .max()
            .unwrap_or_default()
    });
    let widths: Vec<_> = widths.collect();
    let mut text = String::new();
    for row in rows {
        let mut out = String::new();
        for (column, (cell, width)) in row.as_ref().iter().zip(&widths).enumerate() {
            let padding = " ".repeat(width - cell.chars().count());
            let _ = match column {
                0 => write!(out, "{cell}{padding}"),
                _ => write!(out, "  {padding}{cell}"),
            };
        }
        line(&mut text, format_args!("{}", out.trim_end()));
    }
    text
}

fn line(to: &mut String, what: std::fmt::Arguments<'_>) {
    // Writing to a string never fails.
    let _ = writeln!(to, "{what}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_three_digits() {
        let shown = [0.0421, 1.234, 12.34, 123.4, 1234.0, 12_340.0].map(duration);
        assert_eq!(
            shown,
            ["42 µs", "1.23 ms", "12.3 ms", "123 ms", "1.23 s", "12.3 s"]
        );
    }

    #[test]
    fn aligned_columns_are_as_wide_as_their_widest_cell() {
        let rows = [["", "p50"], ["node 1", "5 µs"]].map(|row| row.map(str::to_owned));
        assert_eq!(aligned(&rows), "         p50\nnode 1  5 µs\n");
    }
}
