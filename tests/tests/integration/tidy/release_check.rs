//! `scripts/release-check`, in a repository with small steps, and what its real steps rely on.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use anyhow::ensure;
use chancery_tests::cluster::{root, text};

use super::{ends_with, files};

/// `timeout` ends with 124 when the time is over. A named pipe opens only while both its ends run.
const STEPS: &str = "#!/bin/sh
echo 'quick 1x1h - .*[.]md|scripts/release-steps echo run >>../runs'
echo 'broken 3 - - test -e ../repaired'
echo 'slow 2 - - test -e ../begun || { touch ../begun; exit 124; }'
echo 'reader 1x1m 1 - cat ../pipe >../received'
echo 'writer 1x1m 2 - echo text >../pipe'
echo 'alone 1 - - grep text ../received'
# Reads PACKAGES.
";
const COMMIT: &str = "git add . && git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit -qm change";

#[test]
fn release_check_after_a_change_repeats_only_steps_with_other_inputs() -> anyhow::Result<()> {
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
        "5 of 6",
    ];
    check(
        &format!("mkfifo ../pipe && chmod +x scripts/* && git init -q && {COMMIT}"),
        "",
        false,
        &first,
    )?;
    check("touch ../repaired", "", true, &["6 of 6"])?;
    ensure!(fs::read_to_string(dir.path().join("runs"))? == "run\n");
    for (change, passed) in [
        ("touch page.md", "1 of 6"),
        ("mkdir new && touch new/code", "0 of 6"),
        ("rm -r new page.md", "6 of 6"),
        ("touch page.md && export ONLY=another", "0 of 6"),
        ("sed -i s/1x1h/1x2h/ scripts/release-steps", "1 of 6"),
        ("sed -i s/runs/other/ scripts/release-steps", "0 of 6"),
    ] {
        check(&format!("{change} && {COMMIT}"), "--list", true, &[passed])?;
    }
    // A step's own limit replaces the general one, which `timeout` would refuse here.
    check("export STEP_LIMIT=invalid", "'q*'", true, &["1 of 6"])?;
    check("true", "other", false, &["there is no step other"])?;
    let given = "export OTHER_BIN_DIR=.. && chmod +x ../repaired";
    check(given, "quick", true, &["quick: passed"])?;
    let replaced = format!("{given} && echo other >../repaired");
    check(&replaced, "quick --list", true, &["0 of 6"])?;
    check("true", "quick", true, &["1 of 6"])?;
    check("export PACKAGES=old", "--list", true, &["0 of 6"])?;
    check("export UNRELATED=1", "--list", true, &["1 of 6"])?;
    check("touch two", "quick", false, &["commit your changes"])
}

/// `cluster::long` checks its own callers. This finds the tests of other crates, and outdated lines.
#[test]
fn long_tests_list_agrees_with_the_sources() -> anyhow::Result<()> {
    // Split, so that this file does not find itself.
    let variable = concat!("\"CHANCERY_TEST", "_LONG\"");
    let helpers = ["long", "replay"];
    let list = fs::read_to_string(root().join(".config/long-tests.txt"))?;
    let groups: BTreeMap<&str, &str> = list
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(' '))
        .map(|(group, name)| (name.trim(), group))
        .collect();
    let mut unseen = groups.clone();
    for path in files()?.iter().filter(|path| ends_with(path, &["rs"])) {
        let source = fs::read_to_string(path)?;
        let runs_pages = source.contains("Pages::") || source.contains("Example::");
        for function in source.split("fn ").skip(1) {
            let name = function.split('(').next().unwrap_or_default();
            unseen.remove(name);
            if let Some(group) = groups.get(name) {
                let reads_manual = runs_pages || function.contains("\"docs/");
                ensure!(
                    *group == "pages" || !reads_manual,
                    "{name} reads the manual; move it to the group `pages` of .config/long-tests.txt"
                );
            } else {
                ensure!(
                    helpers.contains(&name) || !function.contains(variable),
                    "{name} does more in a long run; add it to .config/long-tests.txt"
                );
            }
        }
    }
    ensure!(
        unseen.is_empty(),
        ".config/long-tests.txt names tests that do not exist: {unseen:?}"
    );
    Ok(())
}

#[test]
fn rust_sources_embed_no_page() -> anyhow::Result<()> {
    for path in files()?.iter().filter(|path| ends_with(path, &["rs"])) {
        let source = fs::read_to_string(path)?;
        for kind in ["str", "bytes"] {
            let call = format!("include_{kind}!");
            for rest in source.split(call.as_str()).skip(1) {
                let argument = rest.split([';', ']']).next().unwrap_or_default();
                ensure!(
                    !argument.contains(".md\"") && !argument.contains("docs/images"),
                    "{} embeds a page; make it an input in scripts/release-steps, and allow it here",
                    path.display()
                );
            }
        }
    }
    Ok(())
}
