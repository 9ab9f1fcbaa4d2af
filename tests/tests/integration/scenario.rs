//! Runs a function of a shell script that types commands as a user would.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use chancery_tests::cluster::{Ports, bin_dir, root, softhsm_module, text};

pub(crate) fn run(script: &str, scenario: &str) -> anyhow::Result<()> {
    run_with(script, scenario, &[])
}

/// Gives the script the paths of further programs, each in a variable.
pub(crate) fn run_with(
    script: &str,
    scenario: &str,
    programs: &[(&str, &Path)],
) -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, Ports::reserve()?);
    // An agent deletes the expired caches in its folder, and some scenarios set the clock ahead.
    let runtime_dir = tempfile::tempdir_in("/dev/shm")?;
    let output = Command::new("bash")
        .arg(root().join("tests/tests/integration").join(script))
        .arg(scenario)
        .current_dir(dir.path())
        .env("BIN", bin_dir()?)
        .env("RUNTIME_DIRECTORY", runtime_dir.path())
        .env("PORT", ports.first().to_string())
        .env("SPIRE_PORT", ports.for_spire_config().to_string())
        .env("MODULE", softhsm_module()?)
        .envs(programs.iter().copied())
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}
