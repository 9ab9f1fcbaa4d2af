//! `hsm confirm-backup`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::keys::v1::ConfirmBackupRequest;
use chancery_api::chancery::keys::v1::keys_client::KeysClient;
use clap::Args;

use crate::verbs::hosts::plain;

/// `hsm confirm-backup`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery hsm confirm-backup")]
pub(crate) struct ConfirmBackup {
    /// The newest authority whose key is in the backup; without it, all present keys are
    #[arg(long = "authorityID", value_name = "ID", allow_hyphen_values = true)]
    authority_id: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl ConfirmBackup {
    pub(super) fn run(&self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run_on_one_node(&self.common, host, async |session| {
            let mut client = KeysClient::new(session.channel().await?);
            let call = client.confirm_backup(request(ConfirmBackupRequest {
                authority_id: self.authority_id.clone().unwrap_or_default(),
            }));
            let answer = session.call(call).await.map_err(plain)?;
            session.print("chancery.keys.v1.ConfirmBackupResponse", &answer, || {
                Ok(match answer.keys_without_backup {
                    0 => "Recorded the backup of the HSM.\n".to_owned(),
                    count => format!(
                        "Recorded the backup of the HSM. Newer keys that still need one: {count}\n"
                    ),
                })
            })
        })
    }
}
