//! `issuance`: which keys sign X.509-SVIDs.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::output;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{SetIssuanceModeRequest, StatusRequest};
use clap::{Args, Subcommand};

/// The verbs of `issuance`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Shows or sets which keys sign X.509-SVIDs, for the whole cluster
    ///
    /// direct: the authority's own key signs every SVID. intermediate: each server has its own CA, in
    /// memory and for a day at most, so that it can issue X.509-SVIDs while the token is
    /// unavailable. A change is recorded in the audit log and applies to every server at once.
    Mode(Mode),
}

/// `issuance mode`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery issuance mode\n  \
    chancery issuance mode intermediate")]
pub(crate) struct Mode {
    /// direct or intermediate; without it the mode is shown
    #[arg(value_name = "MODE", value_parser = ["direct", "intermediate"])]
    mode: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let Self::Mode(verb) = self;
        Session::run(&verb.common, host, async |session| verb.run(session).await)
    }
}

impl Mode {
    async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let client = ClusterClient::new(session.channel().await?);
        let mut client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
        let Some(mode) = &self.mode else {
            let status = session
                .call(client.status(request(StatusRequest {})))
                .await?;
            let mode = status.issuance_mode;
            if session.is_json() {
                let value = serde_json::json!({ "mode": mode });
                return session.out(&output::value_json(&value)?);
            }
            return session.out(&format!("{mode}\n"));
        };
        let message = SetIssuanceModeRequest { mode: mode.clone() };
        let call = client.set_issuance_mode(request(message));
        let set = session.call(call).await?;
        if session.is_json() {
            let value = serde_json::json!({ "before": set.before, "mode": set.mode });
            return session.out(&output::value_json(&value)?);
        }
        if set.before == set.mode {
            return session.out(&format!("The issuance mode is {} already.\n", set.mode));
        }
        session.out(&format!(
            "The issuance mode was {} and is {}.\n",
            set.before, set.mode
        ))
    }
}
