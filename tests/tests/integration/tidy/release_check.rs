//! `scripts/release-check`, in a repository with small steps.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use chancery_tests::cluster::{root, text};

/// `timeout` ends with 124 when the time is over.
const STEPS: &str = "#!/bin/sh
echo 'quick 1x1h echo run >>../runs'
echo 'broken 3 test -e ../repaired'
echo 'slow 2 test -e ../begun || { touch ../begun; exit 124; }'
";
const COMMIT: &str = "git add . && git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit -qm change";

#[test]
fn release_check_repeats_only_what_has_not_passed_at_this_commit() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let tree = dir.path().join("tree");
    fs::create_dir_all(tree.join("scripts"))?;
    fs::copy(
        root().join("scripts/release-check"),
        tree.join("scripts/release-check"),
    )?;
    fs::write(tree.join("scripts/release-steps"), STEPS)?;
    let check = |before: &str, flags: &str, succeeds: bool, expected: &[&str]| {
        let output = Command::new("bash")
            .args(["-c", &format!("{before} && scripts/release-check {flags}")])
            .env("CHANCERY_CACHE_DIR", dir.path())
            .current_dir(&tree)
            .output()?;
        let said = text(&output);
        ensure!(
            output.status.success() == succeeds && expected.iter().all(|part| said.contains(part)),
            "{said}"
        );
        Ok(())
    };
    let first = [
        "broken: failed",
        "slow: unfinished",
        "slow: passed",
        "left: broken",
        "2 of 3",
    ];
    check(
        &format!("chmod +x scripts/* && git init -q && {COMMIT}"),
        "",
        false,
        &first,
    )?;
    check("touch ../repaired", "", true, &["3 of 3"])?;
    ensure!(fs::read_to_string(dir.path().join("runs"))? == "run\n");
    check(
        &format!("touch one && {COMMIT}"),
        "--list",
        true,
        &["left: quick", "0 of 3"],
    )?;
    // A step's own limit replaces the general one, which `timeout` would refuse here.
    check("export STEP_LIMIT=invalid", "'q*'", true, &["1 of 3"])?;
    check("true", "other", false, &["there is no step other"])?;
    check("touch two", "", false, &["commit your changes"])
}
