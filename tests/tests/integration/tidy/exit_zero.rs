//! A warning is no fix. So each one that can accompany exit code 0 is in `exit_zero.txt`, with the limit that makes
//! it unavoidable.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::root;
use regex::Regex;

use super::{ends_with, files};

/// Prints a warning, or adds one to a list that is printed.
const WARNS: &str =
    r#"(?i)("|\\n) *warning: |(input|notice)::warn\(|warnings\.(push|extend|add)|self\.warn\("#;

#[test]
fn warnings_of_successful_commands_are_listed_with_their_limits() -> anyhow::Result<()> {
    let (warns, mut found) = (Regex::new(WARNS)?, BTreeMap::new());
    for path in files()?.iter().filter(|path| ends_with(path, &["rs"])) {
        let name = path.strip_prefix(root())?.display().to_string();
        let text = std::fs::read_to_string(path)?;
        let code = text.split("\nmod tests {").next().unwrap_or_default();
        let count = warns.find_iter(code).count();
        if count > 0 && !name.contains("tests/") && !name.ends_with("tests.rs") {
            found.insert(name, count);
        }
    }
    for line in include_str!("exit_zero.txt").lines().skip(1) {
        let mut fields = line.splitn(3, ' ');
        let (name, count) = fields.next().zip(fields.next()).context(line)?;
        ensure!(fields.next().is_some(), "{name} names no limit");
        let actual = found.remove(name).unwrap_or(0);
        ensure!(
            count == actual.to_string(),
            "{name} warns in {actual} places. Remove the cause, or let the command fail; otherwise correct exit_zero.txt"
        );
    }
    ensure!(
        found.is_empty(),
        "these files warn: {found:?}. Remove the cause, or let the command fail; otherwise add them to exit_zero.txt"
    );
    Ok(())
}
