//! `audit checkpoints`.

use chancery_api::chancery::audit::v1::Checkpoint;
use chancery_api::chancery::audit::v1::audit_client::AuditClient;
use chancery_base::printable;
use clap::Args;
use serde_json::json;

use super::source::checkpoints;
use crate::error::CliError;
use crate::output;
use crate::session::{ANSWER_BYTES_MAX, Common, Session};

/// `audit checkpoints`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit checkpoints >> checkpoints.txt\n  \
    chancery audit checkpoints -downstream -output json\n\n\
    Keep the output where the servers' administrators cannot change it, and give it to `audit verify \
    -checkpoints`. `audit export -log checkpoints` prints the earlier ones too.")]
pub struct Checkpoints {
    /// Prints those that downstream clusters have reported, in place of this cluster's
    #[arg(long)]
    downstream: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Checkpoints {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let client = AuditClient::new(session.channel().await?);
        let mut client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
        let answer = checkpoints(session, &mut client).await?;
        let found = if self.downstream {
            answer.downstream
        } else {
            answer.checkpoints
        };
        if found.is_empty() {
            return Err(CliError::Flags(
                "there are no checkpoints yet. A node sends its first ones about 10 s after its start",
            ));
        }
        for Checkpoint { note, key } in found {
            let text = match session.is_json() {
                true => output::value_json(&json!({"note": note, "key": key}))?,
                false => note
                    .lines()
                    .chain([""])
                    .map(|line| format!("{}\n", printable(line)))
                    .collect(),
            };
            session.out(&text)?;
        }
        Ok(())
    }
}
