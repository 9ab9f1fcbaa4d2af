//! Compares reviewed files with the output of the code, in tests.
//!
//! With `CHANCERY_BLESS=1` the test writes the file instead, so that a change can be reviewed as a
//! diff.

#![allow(clippy::unwrap_used, reason = "a failure here fails the test")]

use std::path::PathBuf;

fn repository_path(path: &str) -> PathBuf {
    // Tests run in the directory of their package. The directory at build time is not reliable,
    // because worktrees can share build output.
    let here = std::env::current_dir().unwrap();
    let root = here
        .ancestors()
        .find(|folder| folder.join("Cargo.lock").exists());
    root.unwrap().join(path)
}

fn settle(path: &str, found: &str, expected: &str) {
    if found == expected {
        return;
    }
    if std::env::var_os("CHANCERY_BLESS").is_some_and(|v| v == "1") {
        std::fs::write(repository_path(path), expected).unwrap();
        return;
    }
    let difference = found
        .lines()
        .zip(expected.lines())
        .enumerate()
        .find(|(_, (a, b))| a != b);
    let (line, found, expected) = match difference {
        Some((at, (a, b))) => (at + 1, a, b),
        None => (
            found.lines().count().min(expected.lines().count()) + 1,
            "",
            "",
        ),
    };
    panic!(
        "{path} differs from the code from line {line} on\n  file: {found}\n  code: {expected}\n\
         if the code is right: CHANCERY_BLESS=1 make test, then review the diff"
    );
}

/// Checks that the file at `path`, relative to the repository, equals `expected`.
pub fn check_file(path: &str, expected: &str) {
    let found = std::fs::read_to_string(repository_path(path)).unwrap_or_default();
    settle(path, &found, expected);
}

/// Checks that the Markdown table in `path` with the same header equals `expected`.
pub fn check_table(path: &str, expected: &str) {
    let found = std::fs::read_to_string(repository_path(path)).unwrap();
    let header = expected.lines().next().expect("a table has a header");
    let start = found
        .find(header)
        .unwrap_or_else(|| panic!("{path} has no table with the header {header}"));
    let length: usize = found[start..]
        .split_inclusive('\n')
        .take_while(|line| line.starts_with('|'))
        .map(str::len)
        .sum();
    let renewed = format!("{}{expected}{}", &found[..start], &found[start + length..]);
    settle(path, &found, &renewed);
}
