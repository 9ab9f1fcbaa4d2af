//! The tables at the end of a run.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::catalogue::FAULTS;
use super::measures::MEASURES;
use super::record::Finding;

/// Findings for each fault and measure.
pub struct Table<'a>(BTreeMap<(usize, &'a str), Row<'a>>);

#[derive(Default)]
struct Row<'a> {
    name: &'a str,
    findings: Vec<&'a Finding>,
}

/// Median and worst of times in milliseconds.
fn middle_and_worst(times: impl Iterator<Item = u64>) -> [String; 2] {
    let mut sorted: Vec<u64> = times.collect();
    sorted.sort_unstable();
    let shown = |ms: Option<&u64>| {
        ms.map_or("-".to_owned(), |ms| {
            format!("{}.{:02} s", ms / 1_000, ms % 1_000 / 10)
        })
    };
    [shown(sorted.get(sorted.len() / 2)), shown(sorted.last())]
}

/// Position of a name in the tables. Accidents share the last one.
fn place(name: &str) -> usize {
    let faults = FAULTS.iter().map(|f| f.name);
    let names = faults.chain(MEASURES.iter().map(|m| m.name));
    names.into_iter().take_while(|n| *n != name).count()
}

impl Row<'_> {
    fn sum(&self, of: impl Fn(&Finding) -> usize) -> usize {
        self.findings.iter().map(|f| of(f)).sum()
    }

    fn is_measure(&self) -> bool {
        MEASURES.iter().any(|m| m.name == self.name)
    }
}

impl<'a> Table<'a> {
    /// A summary of all findings.
    pub fn of(found: &'a [Finding]) -> Self {
        let mut rows: BTreeMap<(usize, &'a str), Row<'a>> = BTreeMap::new();
        for finding in found {
            let row = rows.entry((place(&finding.of), &finding.of)).or_default();
            row.name = &finding.of;
            row.findings.push(finding);
        }
        Self(rows)
    }

    /// Violations in all.
    pub fn violations(&self) -> usize {
        self.0.values().map(|r| r.sum(|f| f.violations.len())).sum()
    }

    /// Names without a round that counts.
    pub fn never_met(&self) -> Vec<&'a str> {
        let never = self.0.values().filter(|row| row.sum(met) == 0);
        never.map(|row| row.name).collect()
    }

    /// The table as Markdown, and the results of the measures.
    pub fn text(&self) -> String {
        let mut text = String::from(
            "| fault | rounds | not met | violations | writes | recovery p50 | worst | healed p50 | worst |\n\
             | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |\n",
        );
        for row in self.0.values().filter(|row| !row.is_measure()) {
            let findings = &row.findings;
            let [write, write_worst] =
                middle_and_worst(findings.iter().filter_map(|f| f.write_after_ms));
            let [heal, heal_worst] =
                middle_and_worst(findings.iter().filter_map(|f| f.healed_after_ms));
            // Writing to a string does not fail.
            let _ = writeln!(
                text,
                "| {} | {} | {} | {} | {} | {write} | {write_worst} | {heal} | {heal_worst} |",
                row.name,
                row.sum(|f| f.rounds),
                row.sum(|f| f.rounds) - row.sum(met),
                row.sum(|f| f.violations.len()),
                row.sum(|f| f.written),
            );
        }
        for row in self.0.values().filter(|row| row.is_measure()) {
            let _ = writeln!(
                text,
                "\n{}: {} of {} count, {} SVIDs, {} violations",
                row.name,
                row.sum(met),
                row.sum(|f| f.rounds),
                row.sum(|f| f.svids),
                row.sum(|f| f.violations.len()),
            );
            for note in row.findings.iter().flat_map(|f| &f.notes) {
                let _ = writeln!(text, "- {note}");
            }
        }
        text
    }

    /// Numbers of histories, answered calls, unchecked histories, writes and SVIDs.
    pub fn totals(&self) -> String {
        let sum = |of: fn(&Finding) -> usize| self.0.values().map(|r| r.sum(of)).sum::<usize>();
        format!(
            "{} answered calls in {} histories, {} of them not checked in time; {} acknowledged writes checked on \
             every node, {} SVIDs; {} SVIDs verified at workloads",
            sum(|f| f.answered),
            sum(|f| f.histories),
            sum(|f| f.unjudged),
            sum(|f| f.written),
            sum(|f| f.svids),
            sum(|f| f.verified)
        )
    }
}

fn met(finding: &Finding) -> usize {
    if finding.is_met() { finding.rounds } else { 0 }
}
