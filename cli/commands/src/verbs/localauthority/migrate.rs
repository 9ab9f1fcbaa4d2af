//! `localauthority migrate`: switches between shared authorities and one per node.

use std::time::Duration;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::output;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{
    SetAuthorityScopeRequest, StatusRequest, StatusResponse,
};
use clap::Args;

/// Time between two requests for progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `localauthority migrate`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery localauthority migrate\n  \
    chancery localauthority migrate per-node\n  \
    chancery localauthority migrate shared -wait 0")]
pub(crate) struct Migrate {
    /// shared or per-node; without it the state is shown
    #[arg(value_name = "SCOPE", value_parser = ["shared", "per-node"])]
    scope: Option<String>,
    /// How long to wait until the change is complete, in seconds or such as 5m; 0 does not wait
    #[arg(long, value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<u64>, default_value_t = 900)]
    wait: u64,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Migrate {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let client = ClusterClient::new(session.channel().await?);
        let mut client = client.max_decoding_message_size(ANSWER_BYTES_MAX);
        let Some(scope) = &self.scope else {
            let status = get_status(session, &mut client).await?;
            return show(session, &status);
        };
        let message = SetAuthorityScopeRequest {
            scope: scope.clone(),
        };
        let call = client.set_authority_scope(request(message));
        let set = session.call(call).await?;
        if !session.is_json() {
            session.out(&match &*set.before {
                "" => format!("Authorities are to be {scope}.\n"),
                before if before == scope => format!("Authorities are to be {scope} already.\n"),
                before => format!("Authorities were {before} and are to be {scope}.\n"),
            })?;
        }
        if self.wait == 0 {
            let status = get_status(session, &mut client).await?;
            return show_left(session, &status);
        }
        let limit = Duration::from_secs(self.wait);
        let done = tokio::time::timeout(limit, watch(session, &mut client, scope)).await;
        done.unwrap_or_else(|_| {
            Err(CliError::Message(format!(
                "the authorities of the previous scope still sign \
                 after {} s; the change continues in the background: see \
                 `chancery localauthority migrate`",
                self.wait
            )))
        })?;
        if session.is_json() {
            let status = get_status(session, &mut client).await?;
            return show(session, &status);
        }
        session.out(&match &**scope {
            "shared" => "Done: every node signs with the shared authorities.\n".to_owned(),
            _ => "Done: every node signs with authorities of its own.\n".to_owned(),
        })?;
        session.out(
            "Old keys from files leave the trust bundle once nobody needs them. Others stay until they expire, or until \
             `chancery rotate -retire`.\n",
        )
    }
}

async fn get_status(
    session: &mut Session<'_, '_>,
    client: &mut ClusterClient<Channel>,
) -> Result<StatusResponse, CliError> {
    session.call(client.status(request(StatusRequest {}))).await
}

/// Waits until the change is complete, and reports what is left.
async fn watch(
    session: &mut Session<'_, '_>,
    client: &mut ClusterClient<Channel>,
    scope: &str,
) -> Result<(), CliError> {
    let mut reported: Vec<String> = Vec::new();
    loop {
        let status = get_status(session, client).await?;
        if status.authority_scope == scope && status.scope_left.is_empty() {
            return Ok(());
        }
        if status.authority_scope != scope && !reported.is_empty() {
            return Err(CliError::Message(format!(
                "another command has set the scope to {:?} in the meantime",
                status.authority_scope
            )));
        }
        let left = [status.scope_left, status.rotation_waits].concat();
        for line in left.iter().filter(|line| !reported.contains(line)) {
            session.err(&format!("{}\n", chancery_base::printable(line)))?;
        }
        reported = left;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn show(session: &mut Session<'_, '_>, status: &StatusResponse) -> Result<(), CliError> {
    if session.is_json() {
        return show_left(session, status);
    }
    session.out(&match &*status.authority_scope {
        "" => "Authorities are shared where keys are in a token, and each node's own elsewhere.\n"
            .to_owned(),
        scope => format!("Authorities are {scope}.\n"),
    })?;
    show_left(session, status)
}

fn show_left(session: &mut Session<'_, '_>, status: &StatusResponse) -> Result<(), CliError> {
    if session.is_json() {
        let value = serde_json::json!({
            "scope": status.authority_scope,
            "left": status.scope_left,
        });
        return session.out(&output::value_json(&value)?);
    }
    status
        .scope_left
        .iter()
        .try_for_each(|line| session.out(&format!("{line}\n")))
}
