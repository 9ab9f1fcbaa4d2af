//! `backup save`.

use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::text::size;
use chancery_api::chancery::backup::v1::backup_client::BackupClient;
use chancery_api::chancery::backup::v1::{ConfirmRequest, SaveRequest};
use clap::Args;

use super::destination::Destination;
use crate::local_verb::{LocalVerb, RunLocal};

/// Longest wait for the next part of the stream.
const CHUNK_DEADLINE: Duration = Duration::from_secs(60);
/// Bytes between two progress messages.
const PROGRESS_BYTES: u64 = 4 << 20;

/// `backup save`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery backup save -file /var/backups/chancery.backup\n  \
    chancery backup save -file /var/backups/chancery.backup -force -output json\n  \
    chancery backup save -directory /var/backups/chancery -keep 14\n  \
    kubectl exec chancery-server-0 -- chancery backup save -file - > chancery.backup")]
pub(crate) struct Save {
    #[command(flatten)]
    destination: Destination,
    /// Accepts the server's state without a quorum, and prints how old it may be
    #[arg(long = "staleOK")]
    stale_ok: bool,
    #[command(flatten)]
    common: Common,
}

impl Save {
    /// The server counts the backup only when the file is verified, or standard output has taken it.
    pub(super) fn run(self, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
        let received = Session::run_on_one_node(&self.common, host, async |session| {
            let mut writer = self.destination.open(session.host())?;
            save_state(session, self.stale_ok, &mut |bytes, host| {
                writer.write(bytes, host)
            })
            .await?;
            writer.finish(session.format(), session.host())
        })?;
        if let Some(received) = received {
            LocalVerb::BackupKeep(received).run(host, run_local)?;
        }
        // The backup is complete, whatever the server answers.
        let _ = Session::run_on_one_node(&self.common, host, async |session| {
            let mut client = BackupClient::new(session.channel().await?);
            session
                .call(client.confirm(request(ConfirmRequest {})))
                .await
        });
        Ok(())
    }
}

/// Passes the server's state to `write`, in parts.
///
/// # Errors
/// Those of the server and of `write`.
pub async fn save_state(
    session: &mut Session<'_, '_>,
    stale_ok: bool,
    write: &mut impl FnMut(&[u8], &mut Host<'_>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut client = BackupClient::new(session.channel().await?);
    let mut stream = session
        .call(client.save(request(SaveRequest { stale_ok })))
        .await?;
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
        write(&message.chunk, session.host())?;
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
