//! Where `backup save` and `backup copy` write: a file, a directory of backups, standard output,
//! a pipe or a device.
//!
//! A file is written under a temporary name, readable by its owner alone. It is synced and verified
//! before it gets its name, so a file with that name is always complete.

use std::fs::File;
use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::part_file::Part;
use chancery_admin_client::session::Format;
use chancery_base::output::{self, Existing};
use chancery_cli::{STDOUT_IS_TERMINAL, is_stdout};
use clap::Args;

use super::directory;

/// The flags that choose the destination.
#[derive(Debug, Clone, Args)]
pub(super) struct Destination {
    /// File to write, readable by its owner alone; - writes to standard output without verifying
    #[arg(long, value_name = "FILE", required_unless_present = "directory")]
    file: Option<PathBuf>,
    /// Replaces an existing file
    #[arg(long)]
    force: bool,
    /// Writes chancery-TIME-CLUSTER.backup in this directory, instead of -file
    #[arg(long, value_name = "DIR", conflicts_with = "file", value_parser = chancery_cli::not_stdout())]
    directory: Option<PathBuf>,
    /// Then deletes all but the newest N backups of the same cluster in -directory
    #[arg(long, value_name = "N", conflicts_with = "file", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
}

/// A backup that is being written.
pub(super) struct Writer {
    target: Target,
    destination: Destination,
}

enum Target {
    File(Part),
    Stream(File),
    StandardOutput,
}

/// A backup as it was received, not verified yet.
///
/// Its temporary file is removed when this is dropped, except after [`ReceivedBackup::keep`].
#[derive(Debug)]
pub struct ReceivedBackup {
    part: Part,
    destination: Destination,
    output: Format,
}

impl Destination {
    /// Creates the temporary file, or opens the stream.
    pub(super) fn open(&self, host: &Host<'_>) -> Result<Writer, CliError> {
        let target = match &self.directory {
            Some(directory) => Target::File(directory::create_part(directory)?),
            None if !is_stdout(self.file()) => self.open_file()?,
            None if host.stdout_is_terminal => {
                return Err(CliError::Flags(STDOUT_IS_TERMINAL));
            }
            None => Target::StandardOutput,
        };
        Ok(Writer {
            target,
            destination: self.clone(),
        })
    }

    fn open_file(&self) -> Result<Target, CliError> {
        let existing = match self.force {
            true => Existing::Replace,
            false => Existing::Refuse,
        };
        match output::open_stream(self.file(), existing).map_err(|e| self.write_error(e))? {
            Some(stream) if stream.is_terminal() => Err(CliError::Flags(
                "-file is a terminal: name a file or a pipe",
            )),
            Some(stream) => Ok(Target::Stream(stream)),
            None => {
                self.check_free()?;
                Part::create(self.file()).map(Target::File)
            }
        }
    }

    fn write_error(&self, source: std::io::Error) -> CliError {
        let path = self.file().to_owned();
        CliError::Write { path, source }
    }

    /// The value of `-file`, which the parser requires without `-directory`.
    fn file(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new(""))
    }

    fn check_free(&self) -> Result<(), CliError> {
        if self.force || !self.file().exists() {
            return Ok(());
        }
        Err(CliError::Message(format!(
            "{} exists: choose another -file, or replace it with -force",
            self.file().display()
        )))
    }
}

impl Writer {
    pub(super) fn write(&mut self, bytes: &[u8], host: &mut Host<'_>) -> Result<(), CliError> {
        match &mut self.target {
            Target::File(part) => part.file().write_all(bytes).map_err(part.write_error()),
            Target::Stream(stream) => stream
                .write_all(bytes)
                .map_err(|error| self.destination.write_error(error)),
            Target::StandardOutput => host.stdout.write_all(bytes).map_err(CliError::Output),
        }
    }

    /// Syncs the file. Returns `None` if the backup went to a stream.
    pub(super) fn finish(
        self,
        output: Format,
        host: &mut Host<'_>,
    ) -> Result<Option<ReceivedBackup>, CliError> {
        let Target::File(part) = self.target else {
            host.stdout.flush().map_err(CliError::Output)?;
            return Ok(None);
        };
        part.file().sync_all().map_err(part.write_error())?;
        Ok(Some(ReceivedBackup {
            part,
            destination: self.destination,
            output,
        }))
    }
}

impl ReceivedBackup {
    /// The temporary file.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.part.path()
    }

    /// Whether it goes to a directory of backups.
    #[must_use]
    pub fn is_for_directory(&self) -> bool {
        self.destination.directory.is_some()
    }

    /// The format of the report on it.
    #[must_use]
    pub fn output(&self) -> Format {
        self.output
    }

    /// Gives the verified file its name, and returns the name. In a directory, the name has the
    /// cluster and the time of the backup, and old backups are deleted afterwards. `log_index` reads
    /// the position of a backup file in the Raft log.
    ///
    /// # Errors
    /// If the file of `-file` exists, without `-force`; and if a file cannot be written or deleted.
    pub fn keep(
        self,
        cluster_id: &str,
        created_unix_s: i64,
        log_index: fn(&Path) -> Option<u64>,
        host: &mut Host<'_>,
    ) -> Result<PathBuf, CliError> {
        let to = &self.destination;
        let Some(directory) = &to.directory else {
            // It may have been created while the backup was received.
            to.check_free()?;
            self.part.keep(to.file())?;
            return Ok(to.file().to_owned());
        };
        let name = directory::name(cluster_id, created_unix_s);
        let file = directory.join(&name);
        self.part.keep(&file)?;
        if let Some(keep) = to.keep {
            directory::prune(directory, &name, keep.into(), log_index, host)?;
        }
        Ok(file)
    }
}
