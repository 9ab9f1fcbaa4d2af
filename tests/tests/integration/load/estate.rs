//! `make estate`, with a tiny estate.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use chancery_load::report::table;
use chancery_tests::cluster::{bin_dir, text};
use chancery_tests::estate::{Size, measure, report};

#[tokio::test(flavor = "multi_thread")]
async fn estate_after_leader_kill_and_taint_replaces_every_svid() -> anyhow::Result<()> {
    let size = Size {
        departments: 1,
        agents_each: 4,
        workloads_each: 3,
        in_flight: 2,
    };
    let estate = measure(size).await?;
    let passed = report(&estate, &estate, Duration::from_secs(900));
    let shown = table(&passed);
    ensure!(passed.verdict.exit_code() == 0, "{shown}");
    let phases = &passed.tables[1].rows[1..];
    ensure!(phases.iter().map(|row| &row[1]).eq(["12"; 4]), "{shown}");
    let mut calls = passed.tables[3].rows.iter();
    ensure!(
        calls.any(|row| row[0] == "SVID/NewDownstreamX509CA"),
        "{shown}"
    );
    ensure!(report(&estate, &estate, Duration::ZERO).verdict.exit_code() == 9);
    Ok(())
}

#[test]
fn estate_that_is_too_large_does_not_start() -> anyhow::Result<()> {
    let output = Command::new(bin_dir()?.join("chancery-estate"))
        .args(["--agents", "100000", "--workloads", "10000"])
        .output()?;
    let said = text(&output);
    ensure!(
        !output.status.success() && said.contains("use fewer --agents"),
        "{said}"
    );
    ensure!(!said.contains("starting"), "{said}");
    Ok(())
}
