//! Runs the rounds of `tests/accidents`: short faults on machines that `init` and `join` have set up.
//!
//! Each round has its own installation and namespaces. It mostly waits, so several run at once.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use serde::Deserialize;

use super::record::{Finding, Record};
use super::{Extent, Plan, TRIES_EACH, lab};
use crate::cluster::{bin_dir, root, text};

/// A fault that must do no lasting damage.
#[derive(Debug, Deserialize)]
pub struct Accident {
    /// Its name on the command line.
    pub name: String,
    /// Its description for `--list`.
    pub what: String,
    /// Its number of rounds in a full run.
    pub rounds: usize,
}

/// All accidents.
pub fn list() -> anyhow::Result<Vec<Accident>> {
    let listed = lab::run(&program().to_string_lossy(), &["--list"])?;
    Ok(serde_json::from_str(&listed)?)
}

/// Runs the accidents that the plan selects, and returns the number of rounds.
pub(super) async fn run(
    plan: &Plan,
    accidents: &[Accident],
    dir: &Path,
    record: &mut Record,
    say: &dyn Fn(&str),
) -> anyhow::Result<usize> {
    let began = Instant::now();
    let is_accident = |name: &String| accidents.iter().any(|a| a.name == *name);
    // Beside other faults, which use the rest of the time, each accident gets one round.
    let repeats = !plan.only.is_empty() && plan.only.iter().all(is_accident);
    let mut rounds = 0;
    loop {
        let mut due = Vec::new();
        for Accident { name, .. } in accidents {
            let (turns, met) = record.taken(name);
            let wanted = match &plan.extent {
                Extent::Counts(counts) => counts.get(name).copied().unwrap_or_default(),
                Extent::Time(_) if !plan.only.is_empty() && !plan.only.contains(name) => 0,
                Extent::Time(limit) if repeats && began.elapsed() < *limit => met + 1,
                Extent::Time(_) => 1,
            };
            ensure!(
                met >= wanted || turns < TRIES_EACH * wanted,
                "{name} was met in {met} of {turns} rounds only"
            );
            // Rounds end in any order, so an interrupted run leaves gaps.
            let is_done = |turn| {
                let mut found = record.found().iter();
                found.any(|f| f.of == *name && f.turn == turn)
            };
            let open = (0..).filter(|turn| !is_done(*turn));
            due.extend(open.take(wanted.saturating_sub(met)).map(|t| (name, t)));
        }
        if due.is_empty() {
            return Ok(rounds);
        }
        rounds += due.len();
        let mut running = futures::stream::iter(due)
            .map(|(name, turn)| round(plan, dir, name, turn, say))
            .buffer_unordered(plan.jobs.get());
        while let Some(finding) = running.next().await {
            record.add(finding?)?;
        }
    }
}

/// What the program of a round prints.
#[derive(Deserialize)]
struct Outcome {
    events: Vec<String>,
    not_met: Option<String>,
    violations: Vec<String>,
    healed_after_ms: Option<u64>,
    verified: usize,
}

async fn round(
    plan: &Plan,
    dir: &Path,
    name: &str,
    turn: usize,
    say: &dyn Fn(&str),
) -> anyhow::Result<Finding> {
    let dir = dir.join(format!("{name}-{turn}"));
    let arguments = format!("{name} --turn {turn} --seed {}", plan.seed);
    let programs = bin_dir()?;
    let output = tokio::process::Command::new(program())
        .args(arguments.split(' '))
        .arg("--logs")
        .arg(&dir)
        .env("CHANCERY_BIN_DIR", &programs)
        .kill_on_drop(true)
        .output()
        .await?;
    let outcome: Outcome = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("{arguments}: {}", text(&output)))?;
    say(&format!("{name} {turn}: {}", outcome.events.join("; ")));
    if let Some(why) = &outcome.not_met {
        say(&format!("{name} {turn}: NOT MET: {why}"));
    }
    for violation in &outcome.violations {
        say(&format!("{name} {turn}: VIOLATION: {violation}"));
    }
    if !outcome.violations.is_empty() {
        say(&format!(
            "logs: {}; again: CHANCERY_BIN_DIR={} tests/accidents/round {arguments}",
            dir.display(),
            programs.display()
        ));
    }
    Ok(Finding {
        of: name.to_owned(),
        turn,
        rounds: 1,
        not_met: outcome.not_met,
        violations: outcome.violations,
        healed_after_ms: outcome.healed_after_ms,
        verified: outcome.verified,
        ..Finding::default()
    })
}

fn program() -> PathBuf {
    root().join("tests/accidents/round")
}
