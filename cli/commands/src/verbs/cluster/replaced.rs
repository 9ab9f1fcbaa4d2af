//! The check before an invitation or a token that replaces a server.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_api::chancery::cluster::v1::StatusRequest;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_base::printable;

/// With a mistyped ID, the new server would remove a healthy one.
pub(crate) async fn refuse_if_running(
    session: &mut Session<'_, '_>,
    id: u64,
) -> Result<(), CliError> {
    let mut client = ClusterClient::new(session.channel().await?);
    // The call that follows reports the same failure.
    let Ok(status) = session
        .call(client.status(request(StatusRequest::default())))
        .await
    else {
        return Ok(());
    };
    let id = id.to_string();
    let Some(running) = status.members.iter().find(|m| m.id == id && m.reachable) else {
        return Ok(());
    };
    let lost: String = status
        .members
        .iter()
        .filter(|member| !member.reachable)
        .map(|member| format!(" Node {} is unreachable; did you mean that one?", member.id))
        .collect();
    Err(CliError::Message(format!(
        "node {id} ({}) is running, and would be removed when the new server joins.{} To replace it all the same, add -force",
        printable(&running.api),
        printable(&lost)
    )))
}
