//! The completion script for fish.

use std::fmt::Write as _;

use clap::{Arg, Command, ValueHint};

use crate::Flags;

/// The script of the built `command`.
pub(crate) fn script(command: &Command, flags: Flags) -> String {
    let name = command.get_name();
    let function = format!("__{}_at", name.replace('-', "_"));
    let mut verbs = Vec::new();
    let mut lines = String::new();
    visit(command, "", &mut |path, command| {
        if !path.is_empty() {
            verbs.push(quoted(path));
        }
        let place = format!("complete -c {name} -n \"{function} '{path}'\"");
        for subcommand in visible_subcommands(command) {
            let _ = writeln!(
                lines,
                "{place} -f -a {}{}",
                quoted(subcommand.get_name()),
                description(subcommand.get_about())
            );
        }
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let (spellings, values) = (spellings(arg, flags), values(arg));
            // fish completes file names by itself.
            if !arg.is_positional() || !values.is_empty() {
                let help = description(arg.get_help());
                let _ = writeln!(lines, "{place}{spellings}{values}{help}");
            }
        }
        if command.get_positionals().next().is_none() {
            let _ = writeln!(lines, "{place} -f");
        }
    });
    let verbs = verbs.join(" ");
    format!(
        "# Succeeds where the verbs on the command line are those of the argument.\n\
         function {function}\n    \
             set -l verbs {verbs}\n    \
             set -l at ''\n    \
             for word in (commandline -opc)[2..-1]\n        \
                 set -l next (string trim -- \"$at $word\")\n        \
                 contains -- \"$next\" $verbs; and set at $next\n    \
             end\n    \
             test \"$at\" = \"$argv[1]\"\n\
         end\n\n\
         {lines}"
    )
}

/// Calls `each` with every visible command and the verbs that lead to it.
fn visit(command: &Command, path: &str, each: &mut impl FnMut(&str, &Command)) {
    each(path, command);
    for subcommand in visible_subcommands(command) {
        let path = format!("{path} {}", subcommand.get_name());
        visit(subcommand, path.trim_start(), each);
    }
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|verb| !verb.is_hide_set())
}

/// The flag in fish's syntax; empty for a positional argument.
fn spellings(arg: &Arg, flags: Flags) -> String {
    let mut text = String::new();
    for short in arg.get_short_and_visible_aliases().into_iter().flatten() {
        let _ = write!(text, " -s {short}");
    }
    for long in arg.get_long_and_visible_aliases().into_iter().flatten() {
        let _ = write!(text, " -l {long}");
        if flags == Flags::OneDash {
            let _ = write!(text, " -o {long}");
        }
    }
    text
}

/// The possible values of the argument; empty for fish's default.
fn values(arg: &Arg) -> String {
    if !arg.get_action().takes_values() {
        return String::new();
    }
    let values = arg.get_possible_values();
    let values: Vec<&str> = values
        .iter()
        .filter(|value| !value.is_hide_set())
        .map(clap::builder::PossibleValue::get_name)
        .collect();
    match arg.get_value_hint() {
        _ if !values.is_empty() => format!(" -x -a {}", quoted(&values.join(" "))),
        _ if arg.is_positional() => String::new(),
        ValueHint::AnyPath | ValueHint::FilePath | ValueHint::ExecutablePath => " -r -F".into(),
        ValueHint::DirPath => " -x -a '(__fish_complete_directories)'".into(),
        _ => " -x".into(),
    }
}

fn description(help: Option<&clap::builder::StyledStr>) -> String {
    let help = help.map(ToString::to_string).unwrap_or_default();
    match help.lines().next() {
        Some(first) => format!(" -d {}", quoted(first)),
        None => String::new(),
    }
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}
