//! `backup save`.
//!
//! The backup is written to a temporary file beside `-file`, readable by its owner alone. It is
//! synced and verified before it gets its name, so a file with that name is always complete.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_api::chancery::backup::v1::backup_client::BackupClient;
use chancery_api::chancery::backup::v1::{SaveRequest, SaveResponse};
use clap::Args;
use tonic::Streaming;

use crate::error::CliError;
use crate::host::Host;
use crate::part_file::Part;
use crate::session::{Common, Format, Session, request};
use crate::text::size;

/// Longest wait for the next part of the stream.
const CHUNK_DEADLINE: Duration = Duration::from_secs(60);
/// Bytes between two progress messages.
const PROGRESS_BYTES: u64 = 4 << 20;

/// `backup save`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery backup save -file /var/backups/chancery.backup\n  \
    chancery backup save -file /var/backups/chancery.backup -force -output json")]
pub(crate) struct Save {
    /// File to write, readable by its owner alone
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    /// Replaces an existing file
    #[arg(long)]
    force: bool,
    /// Accepts the node's state without a quorum, and prints how old it may be
    #[arg(long = "staleOK")]
    stale_ok: bool,
    #[command(flatten)]
    common: Common,
}

/// A backup as it was received, not verified yet.
///
/// Its temporary file is removed when this is dropped, except after [`ReceivedBackup::keep`].
#[derive(Debug)]
pub struct ReceivedBackup {
    part: Part,
    file: PathBuf,
    force: bool,
    output: Format,
}

impl ReceivedBackup {
    /// The temporary file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.part.path
    }

    /// The format of the report on it.
    #[must_use]
    pub fn output(&self) -> Format {
        self.output
    }

    /// Renames the temporary file to the file of `-file`, and returns the name.
    ///
    /// # Errors
    /// If that file exists, without `-force`; and [`CliError::Write`].
    pub fn keep(self) -> Result<PathBuf, CliError> {
        // It may have been created while the backup was received.
        check_free(&self.file, self.force)?;
        self.part.keep(&self.file)?;
        Ok(self.file)
    }
}

impl Save {
    /// Receives a backup from the server.
    pub(super) fn receive(self, host: &mut Host<'_>) -> Result<ReceivedBackup, CliError> {
        Session::run_on_one_node(&self.common, host, async |session| {
            check_free(&self.file, self.force)?;
            let mut client = BackupClient::new(session.channel().await?);
            let mut part = Part::create(&self.file)?;
            let save = request(SaveRequest {
                stale_ok: self.stale_ok,
            });
            let stream = session.call(client.save(save)).await?;
            write_chunks(stream, &mut part, session).await?;
            part.file.sync_all().map_err(part.write_error())?;
            Ok(ReceivedBackup {
                part,
                file: self.file.clone(),
                force: self.force,
                output: session.format(),
            })
        })
    }
}

fn check_free(file: &Path, force: bool) -> Result<(), CliError> {
    if force || !file.exists() {
        return Ok(());
    }
    Err(CliError::Message(format!(
        "{} exists: choose another -file, or replace it with -force",
        file.display()
    )))
}

async fn write_chunks(
    mut stream: Streaming<SaveResponse>,
    part: &mut Part,
    session: &mut Session<'_, '_>,
) -> Result<(), CliError> {
    let (mut bytes, mut reported) = (0u64, 0u64);
    loop {
        let message = match tokio::time::timeout(CHUNK_DEADLINE, stream.message()).await {
            Ok(Ok(Some(message))) => message,
            Ok(Ok(None)) => break,
            Ok(Err(status)) => return Err(session.failure(status)),
            Err(_) => {
                return Err(CliError::NoAnswer {
                    server: session.server(),
                    seconds: CHUNK_DEADLINE.as_secs(),
                });
            }
        };
        part.file
            .write_all(&message.chunk)
            .map_err(part.write_error())?;
        bytes += message.chunk.len() as u64;
        if session.stderr_is_terminal() && bytes - reported >= PROGRESS_BYTES {
            reported = bytes;
            session.err(&format!("\r{} received", size(bytes)))?;
        }
    }
    if reported > 0 {
        session.err(&format!("\r{} received\n", size(bytes)))?;
    }
    Ok(())
}
