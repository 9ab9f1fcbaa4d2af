//! A hidden command is a second way to do a task. It keeps working, but nothing teaches it.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Command;

use super::refused;
use crate::grammar;
use crate::testing::{Answer, FakeServer, cluster_status, run, run_with};

/// Commands of SPIRE that messages do not name either, because `host` and `server` do the same.
const OF_SPIRE: [&str; 4] = ["agent list", "agent count", "run", "validate"];
/// The folders with the code of the programs that users run.
const CODE: [&str; 6] = ["agent", "cli", "hsm", "lib", "node", "raft-store"];

#[test]
fn second_ways_are_the_known_ones() {
    let mut hidden = Vec::from_iter(commands(true).into_iter().map(|(path, _)| path));
    hidden.sort();
    assert_eq!(
        hidden.join(", "),
        "backup restore, cluster init, cluster members, cluster status, cluster token, department delete, \
         department enrol, localauthority access, localauthority wag, localauthority wit, token list, token show"
    );
}

#[test]
fn second_ways_are_not_in_the_help_of_other_commands() {
    let hidden = commands(true);
    let mut found = Vec::new();
    for (path, mut command) in commands(false) {
        let help = command.render_long_help().to_string();
        let named = hidden.iter().filter(|(name, _)| names(&help, name));
        found.extend(named.map(|(name, _)| format!("the help of `{path}` names `{name}`")));
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn second_ways_are_not_in_messages() {
    let hidden = commands(true);
    // The examples in a command's own help.
    let examples = Vec::from_iter(hidden.iter().filter_map(|(_, c)| c.get_after_help()));
    let examples = String::from_iter(examples.iter().map(|text| format!("{text}\n")));
    let mut examples = Vec::from_iter(examples.lines().filter_map(|line| line.strip_prefix("  ")));
    examples.sort_by_key(|line| std::cmp::Reverse(line.len()));
    let mut found = Vec::new();
    for file in CODE.iter().flat_map(|folder| files(folder, &["rs"])) {
        let source = fs::read_to_string(root().join(&file)).unwrap();
        let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let lines = source.lines().map(str::trim);
        let mut code = Vec::from_iter(lines.filter(|line| !line.starts_with("//"))).join("\n");
        if file.starts_with("cli/commands") {
            for example in &examples {
                code = code.replace(example, "");
            }
        }
        let code = code.replace("\\\n", "");
        let ours = hidden.iter().map(|(name, _)| name.as_str());
        let named = ours.filter(|name| names(&code, name)).chain(
            OF_SPIRE
                .into_iter()
                .filter(|name| has_words(&code, &format!("`chancery {name}"))),
        );
        found.extend(named.map(|name| format!("{} names `{name}`", file.display())));
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn second_ways_are_not_in_pages_for_users() {
    let hidden = commands(true);
    let pages = [
        vec!["README.md".into()],
        files("docs", &["md"]),
        files("examples", &["md"]),
        files("deploy", &["md", "txt", "yaml", "tpl", "toml"]),
    ];
    let mut found = Vec::new();
    for file in pages.concat() {
        let text = fs::read_to_string(root().join(&file)).unwrap();
        let named = hidden.iter().filter(|(name, _)| names(&text, name));
        found.extend(named.map(|(name, _)| format!("{} names `{name}`", file.display())));
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn names_finds_commands_and_not_prose() {
    for text in ["run `chancery cluster\n  token`.", "`cluster token -ttl`"] {
        assert!(names(text, "cluster token"), "{text}");
    }
    for text in ["a cluster token", "`chancery cluster tokens`"] {
        assert!(!names(text, "cluster token"), "{text}");
    }
}

#[test]
fn status_verbose_equals_cluster_status() {
    let status = cluster_status();
    let printed = |line: &str| {
        let answer = Answer::ok("/chancery.cluster.v1.Cluster/Status", &status);
        let outcome = FakeServer::start([answer]).run(line);
        assert!(outcome.success, "{outcome:?}");
        outcome.out
    };
    assert_eq!(printed("status -verbose"), printed("cluster status"));
}

#[test]
fn init_restore_with_config_equals_backup_restore() {
    let parsed = |line: &str| {
        let line = format!("{line} -config c -expandEnv -recoveryKeyFile k -dryRun -skipReplay");
        let seen = RefCell::new(String::new());
        let outcome = run_with(&Vec::from_iter(line.split(' ')), "", &|verb, _| {
            seen.replace(format!("{verb:?}"));
            Ok(())
        });
        assert!(outcome.success, "{outcome:?}");
        seen.take()
    };
    assert_eq!(parsed("init -restore f"), parsed("backup restore -file f"));
}

#[test]
fn init_config_with_a_flag_that_it_would_ignore_fails() {
    for flags in [
        "-trustDomain a",
        "-restore f -drill",
        "-restore f -hsm u",
        "-restore f -dir d",
        "-restore f -extraConfig e",
    ] {
        let line = format!("init -config c {flags}");
        let outcome = run(&Vec::from_iter(line.split(' ')), "");
        assert!(outcome.err.contains("cannot be used with"), "{outcome:?}");
    }
}

#[test]
fn invite_department_flags_of_the_file_need_write() {
    for flags in ["-member 4", "-returnWithin 1h", "-member 4 -count 1"] {
        let error = refused(&format!("invite department shop {flags}"));
        assert!(!error.contains("api.sock"), "{flags}: {error}");
    }
}

/// The hidden commands, or the visible ones, each with its words. `man` and `reference` are hidden because only builds need them.
fn commands(are_hidden: bool) -> Vec<(String, Command)> {
    let mut left = vec![(String::new(), grammar::command())];
    let mut found = Vec::new();
    while let Some((path, command)) = left.pop() {
        if !command.is_hide_set() {
            let below = command.get_subcommands();
            left.extend(below.map(|c| (format!("{path} {}", c.get_name()), c.clone())));
        }
        if command.is_hide_set() == are_hidden && ![" man", " reference"].contains(&&*path) {
            found.push((path.trim().to_owned(), command));
        }
    }
    found
}

/// Whether `text` has the command after the program's name, or at the start of code.
fn names(text: &str, command: &str) -> bool {
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    ["chancery ", "`", "command(\""]
        .iter()
        .any(|before| has_words(&text, &format!("{before}{command}")))
}

fn has_words(text: &str, words: &str) -> bool {
    let continues = |rest: &str| rest.starts_with(|c: char| c.is_alphanumeric() || c == '-');
    text.split(words).skip(1).any(|rest| !continues(rest))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The files below `folder` with one of these endings, except tests and the pages for contributors.
fn files(folder: impl AsRef<Path>, endings: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for item in fs::read_dir(root().join(&folder)).unwrap() {
        let item = item.unwrap();
        let name = item.file_name().into_string().unwrap();
        let path = folder.as_ref().join(&name);
        let skipped = ["test", "contributing", "target", "node_modules", "."];
        if skipped.iter().any(|start| name.starts_with(start)) || name.ends_with("tests.rs") {
            continue;
        }
        if item.file_type().unwrap().is_dir() {
            found.extend(files(&path, endings));
        } else if endings.iter().any(|end| name.ends_with(&format!(".{end}"))) {
            found.push(path);
        }
    }
    found
}
