//! `help` and `version`.

use chancery_conditions::catalogue;

use crate::grammar;
use crate::testing::run;
use crate::verbs::help::{DAILY, GROUPS};

fn out(line: &str) -> String {
    let outcome = run(&Vec::from_iter(line.split(' ')), "");
    assert!(outcome.success, "{line}: {outcome:?}");
    outcome.out
}

#[test]
fn help_fits_one_screen() {
    let page = out("help");
    assert_eq!(page, out("--help"));
    assert!(
        page.lines().count() < 24 && page.lines().all(|line| line.len() <= 80),
        "{page}"
    );
}

#[test]
fn groups_have_every_command_once() {
    let root = grammar::command();
    let mut all = Vec::from_iter(root.get_subcommands().map(clap::Command::get_name));
    let mut listed = vec!["man", "reference"];
    listed.extend(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
    all.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, all);
    assert!(out("help commands").contains(&out("help teams")));
}

#[test]
fn first_screen_has_commands_that_exist_and_none_of_the_spire_group() {
    let (root, of_spire) = (grammar::command(), out("help spire"));
    assert!(of_spire.starts_with("SPIRE:\n  agent "), "{of_spire}");
    assert!(out("help commands").ends_with(&of_spire));
    for name in DAILY.iter().flat_map(|(names, _)| names.split(", ")) {
        assert!(root.find_subcommand(name).is_some(), "{name}");
        assert!(!of_spire.contains(&format!("\n  {name} ")), "{name}");
    }
}

#[test]
fn help_of_a_command_equals_its_help_flag() {
    for command in ["entry", "entry create", "cluster recover"] {
        assert_eq!(
            out(&format!("help {command}")),
            out(&format!("{command} -help"))
        );
    }
}

#[test]
fn help_of_every_condition_has_cause_and_remedy() {
    let list = out("help conditions");
    for kind in catalogue::of_server().chain(catalogue::of_agent()) {
        let page = out(&format!("help {}", kind.name));
        assert!(
            page.contains(kind.meaning) && page.contains(kind.remedy),
            "{page}"
        );
        assert!(list.contains(kind.name), "{page}");
    }
    assert_eq!(out("help ChanceryQuorumLost"), out("help quorum_lost"));
}

#[test]
fn help_unknown_topic_fails() {
    let outcome = run(&["help", "entry", "odd"], "");
    assert_eq!((outcome.code, &*outcome.out), (1, ""));
}

#[test]
fn version_equals_the_flag() {
    assert_eq!(out("version"), out("--version"));
    let json: serde_json::Value = serde_json::from_str(&out("version -o json")).unwrap();
    assert_eq!(json["version"], env!("CARGO_PKG_VERSION"));
}
