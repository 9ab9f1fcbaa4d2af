//! The manual with its generated references.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::ensure;
use chancery_tests::cluster::{bin_dir, root, text};
use regex::Regex;

/// The output of `PROGRAM reference LIST`.
pub(crate) fn reference(program: &str, list: &str) -> anyhow::Result<String> {
    let output = Command::new(bin_dir()?.join(program))
        .args(["reference", list])
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// `make lint` has no programs, so it cannot check the links from and to the generated text.
#[test]
fn links_and_released_addresses_lead_to_existing_headings() -> anyhow::Result<()> {
    let output = Command::new("python3")
        .args(["-B", "scripts/manual/check.py"])
        .arg(bin_dir()?)
        .current_dir(root())
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}

#[test]
fn reference_of_events_agrees_with_the_code() -> anyhow::Result<()> {
    let page = reference("chancery", "events")?;
    let events = page.split("| event |").skip(1).flat_map(str::lines);
    let first_cells = events.filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
    let mut listed = BTreeSet::from(["state_changed"]);
    listed.extend(first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
    ensure!(listed.len() > 50, "{listed:?}");

    let mut code = String::new();
    for path in crate::tidy::files()? {
        let name = path.strip_prefix(root())?.to_string_lossy();
        let is_server = ["node/", "hsm/", "lib/audit-log/src/"]
            .iter()
            .any(|folder| name.starts_with(folder));
        if is_server && name.ends_with(".rs") && !name.contains("tests") {
            let source = std::fs::read_to_string(&path)?;
            code.extend(source.split("#[cfg(test)]\nmod tests {").next());
        }
    }
    let recording = Regex::new(r#"(?:\bevent = |record!\(\s*\w+,\s*actor,\s*|\.add\()"(\w+)""#)?;
    for found in recording.captures_iter(&code) {
        ensure!(
            listed.contains(&found[1]),
            "add the event {} to node/src/local_verbs/reference/events.rs",
            &found[1]
        );
    }
    for event in listed {
        ensure!(
            code.contains(&format!("\"{event}\"")),
            "no code records the event {event}"
        );
    }
    Ok(())
}
