//! `man`: writes the manual pages, for packages.

use std::path::PathBuf;

use chancery_admin_client::error::CliError;
use chancery_cli::Flags;
use clap::Args;

use crate::grammar;

/// `man`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery man -dir /usr/local/share/man/man1")]
pub(crate) struct Man {
    /// Folder for the pages; it is created if it is missing
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    dir: PathBuf,
}

impl Man {
    pub(crate) fn run(self) -> Result<(), CliError> {
        chancery_cli::write_man_pages(grammar::command(), &self.dir, Flags::OneDash).map_err(
            |source| CliError::Write {
                path: self.dir,
                source,
            },
        )
    }
}
