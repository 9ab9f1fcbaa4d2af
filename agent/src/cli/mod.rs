//! The `chancery-agent` command line.

mod admin;
mod api;
mod exec;
mod healthcheck;
pub(crate) mod migrate;
mod run;
mod service;
mod socket;
#[cfg(test)]
mod tests;
mod validate;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use chancery_base::printable;
use chancery_cli::{Flags, Shell};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

#[derive(Parser)]
#[command(
    name = "chancery-agent",
    version,
    about = "Serves identities to the workloads of a host",
    long_about = "Serves identities to the workloads of a host.\n\nFlags may be written with one dash, as in SPIRE (-config FILE), or with two.",
    after_help = "Examples:\n  \
        chancery-agent run -config /etc/chancery/agent.toml\n  \
        chancery-agent api fetch x509"
)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Attests to the cluster and serves the Workload API until it is stopped
    Run(run::Run),
    /// Checks a configuration file and this host
    Validate(validate::Validate),
    #[command(flatten)]
    Client(ClientCommand),
    /// Converts the configuration of another program
    #[command(
        subcommand,
        after_help = "Example:\n  chancery-agent migrate helper helper.conf"
    )]
    Migrate(migrate::Migrate),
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
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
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

/// Runs a command line. Errors are one line on standard error. `--version` prints `commit`.
pub fn main(line: impl IntoIterator<Item = OsString>, commit: Option<&str>) -> ExitCode {
    // Arguments after "--" belong to the command of `exec`.
    let mut is_ours = true;
    let line = line.into_iter().map(|word| {
        is_ours &= word != "--";
        if is_ours { two_dashes(word) } else { word }
    });
    let matches = chancery_cli::with_commit(CommandLine::command(), commit).get_matches_from(line);
    let line = CommandLine::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(line.command.run()));
    match result {
        Ok(code) => code,
        Err(error) => {
            let error = chancery_base::errors::chain(&*error);
            let _ = writeln!(std::io::stderr(), "Error: {}", printable(&error));
            ExitCode::FAILURE
        }
    }
}

/// Turns `-config` into `--config`.
fn two_dashes(word: OsString) -> OsString {
    match word.to_str() {
        Some(text) if text.len() > 2 && text.starts_with('-') && !text.starts_with("--") => {
            format!("-{text}").into()
        }
        _ => word,
    }
}

impl Command {
    async fn run(self) -> anyhow::Result<ExitCode> {
        let result = match self {
            Self::Run(run) => run.run().await,
            Self::Validate(validate) => validate.run(),
            Self::Migrate(migrate) => migrate.run(),
            Self::Client(ClientCommand::Logger(logger)) => logger.run().await,
            Self::Client(ClientCommand::Debug(debug)) => debug.run().await,
            Self::Completion { shell } => print(&chancery_cli::completion(
                CommandLine::command(),
                shell,
                Flags::OneDash,
            )),
            Self::Man { dir } => {
                chancery_cli::write_man_pages(CommandLine::command(), &dir, Flags::OneDash)
                    .with_context(|| format!("cannot write {}", dir.display()))
            }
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
