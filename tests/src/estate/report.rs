//! Checks the conditions of an estate, and adds its tables to the load generator's report.

use std::collections::BTreeSet;
use std::time::Duration;

use chancery_load::report::{Machine, Report, Source, Table};
use chancery_load::verdict::Problem;

use super::Measurement;
use super::phases::Phase;

/// Further calls to the root that each department may cause in the larger estate. They depend on
/// whether it was connected to the killed leader, and on whether its own SVIDs were due.
const CALLS_BY_CHANCE: u64 = 5;

/// The figures that the conditions are about.
#[derive(Debug, Clone, Copy)]
struct Figures {
    replaced_after: Duration,
    lifetime_left: i64,
    departments: u64,
    root_calls: u64,
    root_calls_of_tenth: u64,
}

struct Condition {
    rule: String,
    measured: String,
    is_met: bool,
}

/// The report of the estate `whole`. Every SVID must have been replaced within `limit`.
pub fn report(tenth: &Measurement, whole: &Measurement, limit: Duration) -> Report {
    let mut report = Report::new(&Source {
        name: "estate",
        scenario: &whole.size.scenario(),
        is_rate_given: false,
        servers: whole.servers.clone(),
        machine: Machine::own(),
        outcome: &whole.outcome,
    });
    let figures = Figures {
        replaced_after: whole.replacement.length(),
        lifetime_left: whole.lifetime_left,
        departments: whole.size.departments as u64,
        root_calls: whole.root_calls.values().sum(),
        root_calls_of_tenth: tenth.root_calls.values().sum(),
    };
    let mut rows = Vec::new();
    for Condition {
        rule,
        measured,
        is_met,
    } in conditions(figures, limit)
    {
        if !is_met {
            let text = format!("a condition is not met: {rule}; measured: {measured}");
            report.verdict.problems.push((Problem::Unmet, text));
        }
        rows.push([rule, measured, if is_met { "yes" } else { "no" }.to_owned()]);
    }
    report.tables = vec![
        table("Conditions", ["", "measured", "met"], rows),
        phases(whole),
        costs(tenth, whole),
        root_calls(tenth, whole),
    ];
    report
}

fn conditions(of: Figures, limit: Duration) -> [Condition; 3] {
    let calls_max = of.root_calls_of_tenth + CALLS_BY_CHANCE * of.departments;
    [
        Condition {
            rule: format!(
                "every SVID is replaced within {} s of the leader's death",
                limit.as_secs()
            ),
            measured: format!("{:.1} s", of.replaced_after.as_secs_f64()),
            is_met: of.replaced_after <= limit,
        },
        Condition {
            rule: "no SVID expires".into(),
            measured: format!("at least {} s were left", of.lifetime_left),
            is_met: of.lifetime_left > 0,
        },
        Condition {
            rule: format!(
                "the root receives as many calls as with a tenth of the agents ({}, at most {calls_max})",
                of.root_calls_of_tenth
            ),
            measured: of.root_calls.to_string(),
            // No calls at all would mean that they were not counted.
            is_met: (1..=calls_max).contains(&of.root_calls),
        },
    ]
}

fn phases(of: &Measurement) -> Table {
    let row = |phase: &Phase| {
        let seconds = |span: Duration| format!("{:.1} s", span.as_secs_f64());
        [
            phase.name.to_owned(),
            grouped(phase.done),
            seconds(phase.length()),
            per_second(phase.done, phase.length()),
            seconds(phase.departments.cpu),
            seconds(phase.root.cpu),
            seconds(phase.agents.cpu),
            gib(phase.departments.memory),
            gib(phase.agents.memory),
        ]
    };
    let head = [
        "",
        "count",
        "time",
        "a second",
        "CPU: departments",
        "root",
        "agents",
        "memory: departments",
        "agents",
    ];
    let phases = [
        &of.registration,
        &of.synchronization,
        &of.issuance,
        &of.replacement,
    ];
    table("Phases", head, phases.map(row))
}

fn costs(tenth: &Measurement, whole: &Measurement) -> Table {
    let row = |name: &str, figure: fn(&Measurement) -> String| {
        [name.to_owned(), figure(tenth), figure(whole)]
    };
    let rows = [
        row("workloads", |of| grouped(of.size.workloads())),
        row("entries per CPU-second of the departments", |of| {
            per_second(of.registration.done, of.registration.departments.cpu)
        }),
        row("SVIDs per CPU-second of the departments", |of| {
            per_second(of.issuance.done, of.issuance.departments.cpu)
        }),
        row("seconds until every SVID is replaced", |of| {
            grouped(of.replacement.length().as_secs())
        }),
        row("SVIDs under the tainted root, requested again", |of| {
            grouped(of.signed_again)
        }),
        row("memory of the departments", |of| {
            gib(of.replacement.departments.memory)
        }),
        row("the same, bytes per workload", |of| {
            grouped(of.replacement.departments.memory / of.size.workloads())
        }),
        row("memory of the root", |of| gib(of.replacement.root.memory)),
        row("disk space of the departments", |of| gib(of.disk.0)),
        row("of that, audit files", |of| gib(of.disk.1)),
    ];
    table("Costs", ["", "a tenth", "whole"], rows)
}

fn root_calls(tenth: &Measurement, whole: &Measurement) -> Table {
    let methods: BTreeSet<_> = tenth
        .root_calls
        .keys()
        .chain(whole.root_calls.keys())
        .collect();
    let rows = methods.into_iter().map(|method| {
        let count =
            |of: &Measurement| grouped(of.root_calls.get(method).copied().unwrap_or_default());
        [method.clone(), count(tenth), count(whole)]
    });
    table("Calls to the root", ["", "a tenth", "whole"], rows)
}

fn table<const N: usize>(
    title: &str,
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Table {
    let rows = [head.map(str::to_owned)].into_iter().chain(rows);
    Table {
        title: title.to_owned(),
        rows: rows.map(Vec::from).collect(),
    }
}

fn per_second(count: u64, span: Duration) -> String {
    match span.is_zero() {
        true => "-".into(),
        false => grouped((count as f64 / span.as_secs_f64()) as u64),
    }
}

/// A number with commas between thousands.
pub(super) fn grouped(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

pub(super) fn gib(bytes: u64) -> String {
    format!("{:.2} GiB", bytes as f64 / f64::from(1 << 30))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_beyond_each_limit_fail_only_that_condition() {
        let limit = Duration::from_secs(900);
        let good = Figures {
            replaced_after: limit,
            lifetime_left: 1,
            departments: 10,
            root_calls: 60 + 10 * CALLS_BY_CHANCE,
            root_calls_of_tenth: 60,
        };
        let met = |change: fn(&mut Figures)| {
            let mut figures = good;
            change(&mut figures);
            conditions(figures, limit).map(|condition| condition.is_met)
        };
        assert_eq!(met(|_| {}), [true; 3]);
        assert_eq!(
            met(|of| of.replaced_after += Duration::from_millis(1)),
            [false, true, true]
        );
        assert_eq!(met(|of| of.lifetime_left = 0), [true, false, true]);
        assert_eq!(met(|of| of.root_calls += 1), [true, true, false]);
        assert_eq!(met(|of| of.root_calls = 0), [true, true, false]);
    }
}
