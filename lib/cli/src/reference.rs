//! The reference of a program in Markdown: an index, then every command with its flags.

use clap::{Arg, ArgAction, Command};

use crate::man::visible_subcommands;
use crate::{CONNECTION_FLAGS, Flags};

/// The commands and flags of a program, for its page in `docs/reference`.
///
/// # Panics
/// If a command or a flag has no help text.
#[must_use]
pub fn reference(command: Command, flags: Flags) -> String {
    let mut root = command.disable_help_subcommand(true);
    root.build();
    let name = root.get_name();
    let dashes = match flags {
        Flags::OneDash => "-",
        Flags::TwoDashes => "--",
    };
    let mut blocks = vec!["## Commands".to_owned(), index(&root)];
    blocks.extend(flag_table(&root, name, dashes));
    blocks.extend(connection_section(&root, dashes));
    for (path, command) in descendants(&root, name) {
        blocks.extend(section(command, &path, dashes));
    }
    blocks.join("\n\n") + "\n"
}

/// All visible commands below `command`, each with its whole name, parents first.
fn descendants<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    let mut all = Vec::new();
    for child in visible_subcommands(command) {
        let path = format!("{path} {}", child.get_name());
        all.push((path.clone(), child));
        all.extend(descendants(child, &path));
    }
    all
}

/// One row for each command of the first level, with links to all that can be run below it.
fn index(root: &Command) -> String {
    let rows = visible_subcommands(root).map(|command| {
        let path = format!("{} {}", root.get_name(), command.get_name());
        let below: Vec<_> = descendants(command, &path)
            .iter()
            .filter(|(_, command)| !command.is_subcommand_required_set())
            .map(|(whole, _)| link(&whole[path.len() + 1..], whole))
            .collect();
        let (name, about) = (link(command.get_name(), &path), summary(command, &path));
        format!("| {name} | {about} | {} |", below.join(", "))
    });
    table(&["command", "description", "subcommands"], rows)
}

fn section(command: &Command, path: &str, dashes: &str) -> Vec<String> {
    let level = if path.split(' ').count() == 2 {
        "##"
    } else {
        "###"
    };
    let mut blocks = vec![format!("{level} {path}"), description(command, path)];
    if !command.is_subcommand_required_set() {
        blocks.push(format!("```text\n{}\n```", usage(command, path, dashes)));
        blocks.extend(flag_table(command, path, dashes));
    }
    if visible_subcommands(command).next().is_some() {
        let rows = visible_subcommands(command).map(|child| {
            let path = format!("{path} {}", child.get_name());
            let (name, about) = (link(child.get_name(), &path), summary(child, &path));
            format!("| {name} | {about} |")
        });
        blocks.push(table(&["subcommand", "description"], rows));
    }
    // The examples of a mere group repeat those of its commands.
    if !command.is_subcommand_required_set() {
        let after = command.get_after_long_help().or(command.get_after_help());
        blocks.extend(after.map(|text| notes_and_examples(&text.to_string())));
    }
    blocks
}

fn summary(command: &Command, path: &str) -> String {
    let about = command.get_about();
    let about = about.unwrap_or_else(|| panic!("`{path}` has no help text"));
    cell(&about.to_string())
}

fn description(command: &Command, path: &str) -> String {
    let Some(long) = command.get_long_about() else {
        return sentence(&summary(command, path));
    };
    let long = long.to_string();
    let paragraphs = long.split("\n\n").map(|text| sentence(&escape(text)));
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

/// The command with its required flags and its arguments.
fn usage(command: &Command, path: &str, dashes: &str) -> String {
    let mut words = vec![path.to_owned()];
    let flags = || arguments(command).filter(|arg| !arg.is_positional());
    let required = flags().filter(|arg| arg.is_required_set());
    words.extend(required.map(|arg| spelling(arg, dashes)));
    if flags().any(|arg| !arg.is_required_set()) {
        words.push("[FLAGS]".to_owned());
    }
    for arg in arguments(command).filter(|arg| arg.is_positional()) {
        let separator = if arg.is_last_set() { "-- " } else { "" };
        let word = format!("{separator}{}", spelling(arg, dashes));
        words.push(if arg.is_required_set() {
            word
        } else {
            format!("[{word}]")
        });
    }
    words.join(" ")
}

/// Visible flags and arguments, except those for help and version.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help | ArgAction::Version)
    })
}

fn flag_table(command: &Command, path: &str, dashes: &str) -> Option<String> {
    arguments(command).next()?;
    let (shared, own): (Vec<_>, Vec<_>) =
        arguments(command).partition(|arg| is_connection_flag(arg));
    let mut rows: Vec<_> = own.iter().map(|arg| flag_row(arg, path, dashes)).collect();
    if !shared.is_empty() {
        rows.push("| [connection flags](#connection-flags) |  | The server to call, and the credentials. |".to_owned());
    }
    Some(table(
        &["flag or argument", "default", "description"],
        rows.into_iter(),
    ))
}

/// The flags that all commands that call a server share, if the program has any.
fn connection_section(root: &Command, dashes: &str) -> Vec<String> {
    let mut commands = descendants(root, root.get_name()).into_iter();
    let found = commands.find(|(_, command)| arguments(command).any(is_connection_flag));
    let Some((path, command)) = found else {
        return Vec::new();
    };
    let shared = arguments(command).filter(|arg| is_connection_flag(arg));
    let rows = shared.map(|arg| flag_row(arg, &path, dashes));
    vec![
        format!("## {CONNECTION_FLAGS}"),
        table(&["flag", "default", "description"], rows),
    ]
}

fn is_connection_flag(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(CONNECTION_FLAGS)
}

fn flag_row(arg: &Arg, path: &str, dashes: &str) -> String {
    let (name, meaning) = (spelling(arg, dashes), meaning(arg, path, dashes));
    format!("| `{name}` | {} | {meaning} |", default(arg))
}

/// `-name VALUE`, as users type it.
fn spelling(arg: &Arg, dashes: &str) -> String {
    let value = match arg.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => arg.get_id().as_str().to_uppercase(),
    };
    let name = match (arg.get_long(), arg.get_short()) {
        (Some(long), _) => format!("{dashes}{long}"),
        (None, Some(short)) => format!("-{short}"),
        (None, None) if matches!(arg.get_action(), ArgAction::Append) => return value + "...",
        (None, None) => return value,
    };
    match arg.get_num_args() {
        Some(count) if !count.takes_values() => name,
        Some(count) if count.min_values() == 0 => format!("{name}[={value}]"),
        _ => format!("{name} {value}"),
    }
}

fn default(arg: &Arg) -> String {
    let values = arg.get_default_values().iter();
    let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
    let values = values.join(",");
    if arg.is_required_set() {
        "required".to_owned()
    } else if values.is_empty()
        || arg.is_hide_default_value_set()
        || !arg.get_action().takes_values()
    {
        String::new()
    } else {
        format!("`{values}`")
    }
}

fn meaning(arg: &Arg, path: &str, dashes: &str) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let help = help.unwrap_or_else(|| panic!("`{}` of `{path}` has no help text", arg.get_id()));
    let mut sentences = vec![sentence(&cell(&help.to_string()))];
    let values: Vec<_> = (arg.get_possible_values().iter())
        .filter(|value| !value.is_hide_set())
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    if !values.is_empty() && arg.get_action().takes_values() && !arg.is_hide_possible_values_set() {
        sentences.push(format!("Values: {}.", values.join(", ")));
    }
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        sentences.push(format!("Also `{dashes}{alias}`."));
    }
    if let Some(variable) = arg.get_env() {
        sentences.push(format!("Environment variable: `{}`.", variable.display()));
    }
    sentences.join(" ")
}

/// The text after the flags in a command's help. Its indented lines are examples.
fn notes_and_examples(text: &str) -> String {
    let paragraphs = text.split("\n\n").map(|paragraph| {
        let (examples, notes): (Vec<_>, Vec<_>) =
            paragraph.lines().partition(|line| line.starts_with("  "));
        let notes = escape(&notes.join(" "));
        if examples.is_empty() {
            return notes;
        }
        let examples: Vec<_> = examples.iter().map(|line| &line[2..]).collect();
        format!("{notes}\n\n```sh\n{}\n```", examples.join("\n"))
    });
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

/// A table in Markdown. Each row is a whole line, with its bars.
pub fn table(headings: &[&str], rows: impl Iterator<Item = String>) -> String {
    let rule = vec!["---"; headings.len()];
    let head = [headings, &rule].map(|cells| format!("| {} |", cells.join(" | ")));
    head.into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn link(text: &str, path: &str) -> String {
    format!("[`{text}`](#{})", path.replace(' ', "-"))
}

/// clap removes the full stop of a short help text.
fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

fn cell(text: &str) -> String {
    let words: Vec<_> = text.split_whitespace().collect();
    escape(&words.join(" ")).replace('|', r"\|")
}

/// Escapes the characters that Markdown would interpret, except in `code`.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '<' | '*' | '$') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(arg: Arg, flags: Flags) -> String {
        let create = Command::new("create").about("Creates entries").arg(arg);
        let entry = Command::new("entry").about("Entries").subcommand(create);
        let hidden = Command::new("man").hide(true);
        let program = Command::new("program").about("A program");
        reference(program.subcommands([entry, hidden]), flags)
    }

    #[test]
    fn reference_flag_has_spelling_default_and_variable() {
        let ttl = Arg::new("ttl").long("ttl").default_value("5m").env("TTL");
        let ttl = ttl.help("Lifetime <a|b> of `<it>`");
        let row = r"-ttl TTL` | `5m` | Lifetime \<a\|b> of `<it>`. Environment variable: `TTL`. |";
        for (flags, start) in [(Flags::OneDash, "| `"), (Flags::TwoDashes, "| `-")] {
            let page = page(ttl.clone(), flags);
            assert!(page.contains(&format!("{start}{row}")), "{page}");
            assert!(page.contains("[`create`](#program-entry-create)"), "{page}");
            assert!(!page.contains("program man"), "{page}");
        }
    }

    #[test]
    #[should_panic(expected = "`ttl` of `program entry create` has no help text")]
    fn reference_flag_without_help_panics() {
        page(Arg::new("ttl").long("ttl"), Flags::OneDash);
    }
}
