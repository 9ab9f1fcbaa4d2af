//! Of a repeated flag only the last value counts, as in SPIRE. For a flag that names what to change, that would
//! silently leave the earlier ones as they are.

use std::ffi::OsString;

use clap::{ArgAction, Command};

const TARGETS: [&str; 11] = [
    "agent",
    "authorityID",
    "data",
    "entryID",
    "file",
    "host",
    "id",
    "person",
    "spiffeID",
    "task",
    "user",
];

/// A flag that takes one target, but occurs several times in the rewritten `args`.
pub(crate) fn target(root: &Command, args: &[OsString]) -> Option<&'static str> {
    let mut command = root;
    for word in args.iter().skip(1) {
        match command.find_subcommand(word) {
            Some(below) => command = below,
            None => break,
        }
    }
    TARGETS.into_iter().find(|name| {
        let is_named = |word: &&str| {
            word.strip_prefix("--")
                .and_then(|flag| flag.split('=').next())
                == Some(name)
        };
        let mut known = command.get_arguments();
        known.any(|arg| arg.get_long() == Some(name) && matches!(arg.get_action(), ArgAction::Set))
            && args
                .iter()
                .filter_map(|word| word.to_str())
                .filter(is_named)
                .count()
                > 1
    })
}
