//! pkilint and zlint accept every kind of certificate that a cluster signs. The steps are in `linters.sh`.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use chancery_tests::cluster::{root, text};
use chancery_tests::go;

const ZLINT: &str = "github.com/zmap/zlint/v3/cmd/zlint";

fn lint(scenario: &str) -> anyhow::Result<()> {
    let zlint = Path::new(env!("CARGO_TARGET_TMPDIR")).join("zlint");
    go::build_package("tests/interop/linters", ZLINT, &zlint)?;
    let installed = Command::new(root().join("scripts/workloads"))
        .arg("pkilint")
        .output()?;
    ensure!(installed.status.success(), "{}", text(&installed));
    let python = String::from_utf8(installed.stdout)?;
    let programs = [("ZLINT", &*zlint), ("PYTHON", Path::new(python.trim()))];
    crate::scenario::run_with("linters.sh", scenario, &programs)
}

#[test]
fn certificates_of_workloads_hosts_and_swarms_pass_the_linters() -> anyhow::Result<()> {
    lint("leaves")
}

#[test]
fn certificates_of_rsa_root_intermediates_and_departments_pass_the_linters() -> anyhow::Result<()> {
    lint("authorities")
}
