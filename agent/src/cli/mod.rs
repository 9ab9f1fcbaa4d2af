//! The `chancery-agent` command line.

mod admin;
mod api;
mod config_flags;
mod debug_bundle;
mod exec;
mod explain;
mod healthcheck;
mod identities;
mod join;
pub(crate) mod migrate;
mod reference;
mod run;
mod service;
mod socket;
mod socket_dir;
mod validate;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use chancery_base::printable;
use chancery_cli::{Flags, Shell};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::config::ConfigError;

#[derive(Parser)]
#[command(
    name = "chancery-agent",
    version,
    about = "Serves identities to the workloads of a host",
    long_about = "Serves identities to the workloads of a host.\n\nFlags may be written with one dash, as in SPIRE (-config FILE), or with two.",
    after_help = "Examples:\n  \
        chancery-agent run -config /etc/chancery/agent.toml\n  \
        chancery-agent api fetch x509\n\n\
        `chancery-agent help CONDITION` prints cause and remedy of a condition."
)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Sets this host up with an invitation or a node attestor, and starts the agent
    Join(join::Join),
    /// Moves this agent's configuration and state away, so that the host can join anew
    #[command(after_help = "Example:\n  chancery-agent set-aside -yes\n\nIt deletes nothing.")]
    SetAside(chancery_setup::SetAside),
    /// Attests to the cluster and serves the Workload API until it is stopped
    Run(run::Run),
    /// Checks a configuration file and this host
    Validate(validate::Validate),
    #[command(flatten)]
    Client(ClientCommand),
    /// Converts the configuration of another program
    #[command(
        subcommand,
        after_help = "Examples:\n  chancery-agent migrate config agent.conf\n  chancery-agent migrate helper helper.conf"
    )]
    Migrate(migrate::Migrate),
    /// Takes over the folder of a socket from another agent, and links other names to the socket
    PrepareSocketDir(socket_dir::PrepareSocketDir),
    /// Prints the version
    #[command(after_help = "Example:\n  chancery-agent version")]
    Version,
    /// Prints a script that completes verbs and flags in your shell
    #[command(after_help = "Examples:\n  \
        source <(chancery-agent completion bash)\n  \
        chancery-agent completion bash > /etc/bash_completion.d/chancery-agent\n  \
        chancery-agent completion zsh > /usr/local/share/zsh/site-functions/_chancery-agent\n  \
        chancery-agent completion fish > ~/.config/fish/completions/chancery-agent.fish")]
    Completion {
        /// The shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Writes the manual pages
    #[command(
        hide = true,
        after_help = "Example:\n  chancery-agent man -dir /usr/local/share/man/man1"
    )]
    Man {
        /// Folder for the pages; it is created if it is missing
        #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
        dir: PathBuf,
    },
    /// Prints a reference of the manual, in Markdown
    #[command(hide = true, after_help = "Example:\n  chancery-agent reference keys")]
    Reference {
        /// The list
        #[arg(value_enum)]
        list: reference::List,
    },
}

/// Commands that use a running agent.
#[derive(Subcommand)]
enum ClientCommand {
    /// Calls the Workload API as a workload
    #[command(subcommand, after_help = "Example:\n  chancery-agent api fetch x509")]
    Api(api::Api),
    /// Writes SVIDs to files and keeps them current, usually for a command that it runs
    Exec(Box<exec::Exec>),
    /// Shows which identities a process gets, and why it does not get others
    Explain(explain::Explain),
    /// Checks the agent's health
    Healthcheck(healthcheck::Healthcheck),
    /// Shows or changes the agent's log level
    #[command(
        subcommand,
        after_help = "Example:\n  chancery-agent logger set -level debug"
    )]
    Logger(admin::Logger),
    /// Shows the agent's state
    #[command(subcommand, after_help = "Example:\n  chancery-agent debug getinfo")]
    Debug(admin::Debug),
}

/// Runs a command line. Errors go to standard error. `--version` prints `commit`.
pub fn main(line: Vec<OsString>, commit: Option<&str>) -> ExitCode {
    // Arguments after "--" belong to the command of `exec`.
    let mut is_ours = true;
    let line: Vec<_> = line
        .into_iter()
        .map(|word| {
            is_ours &= word != "--";
            if is_ours { two_dashes(word) } else { word }
        })
        .collect();
    if let [_, verb, topic] = &line[..]
        && verb == "help"
        && let Some(page) = topic.to_str().and_then(chancery_cli::condition_help)
    {
        return print(&page).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let command = chancery_cli::with_commit(CommandLine::command(), commit);
    let matches = match is_spire_agent() {
        true => match parse_as_spire(command, line) {
            Ok(matches) => matches,
            Err(code) => return code,
        },
        false => command.get_matches_from(line),
    };
    let line = CommandLine::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(line.command.run(commit)));
    match result {
        Ok(code) => code,
        Err(error) => {
            let text = match error.downcast_ref::<ConfigError>() {
                Some(error) => error.to_string(),
                None => printable(&chancery_base::errors::chain(&*error)).into_owned(),
            };
            let text = format!("Error: {text}");
            let text = chancery_base::journal::last_error(&text);
            let _ = writeln!(std::io::stderr(), "{text}");
            ExitCode::FAILURE
        }
    }
}

/// Whether the program is called as `spire-agent`. Then it has SPIRE's defaults and exit codes, and
/// reads `agent.conf`.
pub(crate) fn is_spire_agent() -> bool {
    let name = std::env::args_os().next().unwrap_or_default();
    Path::new(&name)
        .file_name()
        .is_some_and(|name| name == "spire-agent")
}

/// Parses with SPIRE's rules: `-config` has a default, and the last of repeated flags applies.
///
/// # Errors
/// SPIRE's exit code, after the message or the help was printed.
fn parse_as_spire(
    mut command: clap::Command,
    mut line: Vec<OsString>,
) -> Result<clap::ArgMatches, ExitCode> {
    for verb in ["run", "validate"] {
        let default = |flag: clap::Arg| flag.required(false).default_value("conf/agent/agent.conf");
        command = command.mut_subcommand(verb, |verb| verb.mut_arg("config", default));
    }
    if let Some(word) = line.get_mut(1).filter(|word| word.to_str() == Some("-v")) {
        *word = "--version".into();
    }
    let has_verb = line
        .get(1)
        .is_some_and(|word| command.find_subcommand(word).is_some());
    let matches = command.args_override_self(true).try_get_matches_from(line);
    matches.map_err(|error| {
        let _ = error.print();
        ExitCode::from(match (error.use_stderr(), has_verb) {
            (false, _) => 0,
            (true, true) => 1,
            (true, false) => 127,
        })
    })
}

/// Turns `-config` into `--config`.
fn two_dashes(word: OsString) -> OsString {
    match word.to_str() {
        Some(text) if text.starts_with("-o=") => word,
        Some(text) if text.len() > 2 && text.starts_with('-') && !text.starts_with("--") => {
            format!("-{text}").into()
        }
        _ => word,
    }
}

impl Command {
    async fn run(self, commit: Option<&str>) -> anyhow::Result<ExitCode> {
        let result = match self {
            Self::Join(join) => join.run().await,
            Self::SetAside(verb) => {
                let (program, out) = (chancery_setup::Program::Agent, &mut std::io::stdout());
                verb.run_with_cache(program, crate::manager::cache_files, out)
            }
            Self::Run(run) => run.run().await,
            Self::Validate(validate) => return validate.run(),
            Self::PrepareSocketDir(prepare) => prepare.run().await,
            Self::Migrate(migrate) => migrate.run(),
            Self::Client(ClientCommand::Logger(logger)) => logger.run().await,
            Self::Client(ClientCommand::Debug(debug)) => debug.run().await,
            Self::Version => {
                print(&chancery_cli::with_commit(CommandLine::command(), commit).render_version())
            }
            Self::Completion { shell } => print(&chancery_cli::completion(
                CommandLine::command(),
                shell,
                Flags::OneDash,
            )),
            Self::Reference { list } => print(&list.markdown()),
            Self::Man { dir } => {
                chancery_cli::write_man_pages(CommandLine::command(), &dir, Flags::OneDash)
                    .with_context(|| format!("cannot write {}", dir.display()))
            }
            Self::Client(ClientCommand::Explain(explain)) => explain.run().await,
            Self::Client(ClientCommand::Api(api)) => api.run().await,
            Self::Client(ClientCommand::Healthcheck(healthcheck)) => healthcheck.run().await,
            Self::Client(ClientCommand::Exec(exec)) => return exec.run().await,
        };
        result.map(|()| ExitCode::SUCCESS)
    }
}

fn print(text: &str) -> anyhow::Result<()> {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}
