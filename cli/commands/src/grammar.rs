//! What all commands have in common. It is added to the tree of commands here, so that a new command
//! gets it without code of its own. `tests/grammar.rs` checks the result.

use std::path::PathBuf;

use chancery_admin_client::{CliError, Format, Host, output};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory as _, ValueEnum as _};

use crate::CommandLine;
use crate::verbs::help;

/// Lists with another verb than `list`.
const OTHER_LISTS: [&str; 5] = [
    "entry show",
    "cluster members",
    "cluster children",
    "config show",
    "hsm keys",
];

/// Commands that only print a preview, and then fail, unless they get one of these arguments, which `-dryRun` excludes.
const PREVIEWS: [(&str, &[&str]); 8] = [
    ("cluster clock set", &["yes"]),
    ("cluster recover", &["yes"]),
    ("cluster rejoin", &["yes"]),
    ("hsm adopt", &["yes"]),
    ("hsm keys", &["yes"]),
    ("swarm delete", &["yes"]),
    ("swarm revoke", &["yes", "task", "agent", "user"]),
    ("swarm unrevoke", &["yes", "task", "agent", "user", "id"]),
];

/// The commands of SPIRE's server that call it, by their group.
const SPIRE_COMMANDS: [(&str, &str); 14] = [
    ("", "healthcheck"),
    ("agent", "ban count evict list purge show"),
    ("bundle", "count delete list set show"),
    ("debug", "getinfo"),
    ("entry", "count create delete show update"),
    ("federation", "create delete list refresh show update"),
    ("jwt", "mint"),
    ("localauthority jwt", "activate prepare revoke show taint"),
    ("localauthority x509", "activate prepare revoke show taint"),
    ("logger", "get reset set"),
    ("token", "generate"),
    ("upstreamauthority", "revoke taint"),
    ("wit", "mint"),
    ("x509", "mint"),
];

/// These do the same for every cluster, so they ignore `-context`. Other commands that call no
/// cluster refuse it: `-context test cluster recover` must not change this machine's node.
const FOR_ANY_CLUSTER: [&str; 6] = ["completion", "context", "help", "man", "schema", "version"];

/// ID of `-context` in a command that calls no cluster.
const UNUSED_CONTEXT: &str = "unused_context";
/// ID of `-output` in a command whose result is only text.
const TEXT_OUTPUT: &str = "text_output";

/// The whole tree of commands.
pub(crate) fn command() -> Command {
    command_for("")
}

/// The tree for a command line that begins with `word`. If that is a noun, the other nouns have only
/// their names, because building them would take longer than most commands do.
pub(crate) fn command_for(word: &str) -> Command {
    let root = CommandLine::command().override_help(help::overview());
    let is_noun = root.get_subcommands().any(|noun| noun.get_name() == word);
    root.mut_subcommands(|noun| match noun.get_name() {
        other if is_noun && other != word => Command::new(&*other.to_owned().leak()),
        _ => complete(noun, ""),
    })
}

/// Runs `verb`, the command that `matches` names, with what [`command`] has added to it.
pub(crate) fn run(
    mut matches: &ArgMatches,
    host: &mut Host<'_>,
    verb: impl FnOnce(&mut Host<'_>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let noun = matches.subcommand_name().unwrap_or_default();
    let mut words = Vec::new();
    while let Some((word, below)) = matches.subcommand() {
        words.push(word);
        matches = below;
    }
    let path = words.join(" ");
    host.has_plain_errors = !is_spire_command(&path);
    if matches!(matches.try_contains_id(UNUSED_CONTEXT), Ok(true))
        && !FOR_ANY_CLUSTER.contains(&noun)
    {
        return Err(CliError::Message(format!(
            "`{path}` works on this machine, not on the cluster of a context; leave out -context"
        )));
    }
    let written: Option<&PathBuf> = match path.as_str() {
        "backup recovery-key" => matches.get_one("file"),
        "migrate config" => matches.get_one("out"),
        _ => None,
    };
    let verb = |host: &mut Host<'_>| {
        verb(host)?;
        match is_unasked_preview(&path, matches) {
            true => Err(CliError::Flags(
                "nothing was changed; add -yes to do it, or -dryRun if you only want this preview",
            )),
            false => Ok(()),
        }
    };
    match matches.try_get_one(TEXT_OUTPUT) {
        // A buffer would hide a failed write until the servers use the new recovery key.
        _ if written.is_some_and(chancery_cli::is_stdout) => verb(host),
        // The schema is JSON already.
        Ok(Some(Format::Json)) if noun != "schema" => print_lines_as_json(host, verb),
        _ => verb(host),
    }
}

/// A script that has forgotten `-yes` must not see success.
fn is_unasked_preview(path: &str, matches: &ArgMatches) -> bool {
    let Some((_, changing)) = PREVIEWS.iter().find(|(known, _)| *known == path) else {
        return false;
    };
    let is_given = |id: &&str| match matches.try_get_one::<bool>(id) {
        Ok(flag) => flag == Some(&true),
        // It takes a text.
        Err(_) => matches.contains_id(id),
    };
    let is_list = path == "hsm keys" && !matches.get_flag("sweep");
    !is_list && !changing.iter().chain(&["dry_run"]).any(is_given)
}

fn complete(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let mut command = command.mut_subcommands(|below| complete(below, &format!("{path} ")));
    if command.is_subcommand_required_set() {
        return command;
    }
    let lacks = |command: &Command, name| {
        command
            .get_arguments()
            .all(|arg| arg.get_long() != Some(name))
    };
    // A server has a log, and no result.
    if lacks(&command, "output") && command.get_name() != "run" {
        command = command.arg(
            Arg::new(TEXT_OUTPUT)
                .long("output")
                .value_name("OUTPUT")
                .value_parser(clap::value_parser!(Format))
                .ignore_case(true)
                .default_value("pretty")
                .help("Output format"),
        );
    }
    if lacks(&command, "context") {
        command = command.arg(
            Arg::new(UNUSED_CONTEXT)
                .long("context")
                .value_name("NAME")
                .hide(true),
        );
    }
    if let Some((_, changing)) = PREVIEWS.iter().find(|(known, _)| *known == path) {
        command = command.arg(
            Arg::new("dry_run")
                .long("dryRun")
                .action(ArgAction::SetTrue)
                .conflicts_with_all(changing.iter().copied())
                .help("In place of -yes: only prints what it would do"),
        );
    }
    let is_list = command.get_name() == "list" || OTHER_LISTS.contains(&path.as_str());
    command.mut_args(|arg| match arg.get_long() {
        Some("output") if is_list => with_table(arg).short('o'),
        Some("output") => arg.short('o'),
        Some("dryRun") => arg.alias("dry-run"),
        _ => arg,
    })
}

fn with_table(output: Arg) -> Arg {
    let usual = Format::value_variants()
        .iter()
        .filter_map(Format::to_possible_value);
    let names = PossibleValuesParser::new(usual.chain([PossibleValue::new("table")]));
    output.value_parser(names.map(|name| Format::from_str(&name, true).unwrap_or(Format::Table)))
}

fn is_spire_command(path: &str) -> bool {
    let (group, verb) = path.rsplit_once(' ').unwrap_or(("", path));
    SPIRE_COMMANDS
        .iter()
        .any(|(known, verbs)| *known == group && verbs.split(' ').any(|known| known == verb))
}

fn print_lines_as_json(
    host: &mut Host<'_>,
    verb: impl FnOnce(&mut Host<'_>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut bytes = Vec::new();
    let result = verb(&mut Host {
        stdin: &mut *host.stdin,
        stdout: &mut bytes,
        stdout_is_terminal: false,
        stderr: &mut *host.stderr,
        ..*host
    });
    let text = String::from_utf8_lossy(&bytes);
    let report = serde_json::json!({ "ok": result.is_ok(), "lines": Vec::from_iter(text.lines()) });
    result.and(host.out(&output::value_json(&report)?))
}
