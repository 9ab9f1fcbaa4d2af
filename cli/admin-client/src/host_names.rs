//! Lets commands that take the SPIFFE ID of an agent accept its name.

use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetAgentRequest, Host};
use tonic::Code;

use crate::error::CliError;
use crate::session::{Session, request};

/// The SPIFFE ID of the agent with this name. `None` if the server knows no such name, or cannot be asked; the
/// command then continues with the text as it is.
///
/// # Errors
/// Several agents have the name, or the server is too old.
pub async fn agent_id(
    session: &mut Session<'_, '_>,
    name: &str,
) -> Result<Option<String>, CliError> {
    let is_id = name.starts_with("spiffe://") && name.contains("/spire/agent/");
    if name.is_empty() || is_id || session.host().is_spire_server {
        return Ok(None);
    }
    Ok(host(session, name).await?.map(|host| host.id))
}

/// As [`agent_id`], also for the ID of an agent, and returns the whole host.
pub(crate) async fn host(
    session: &mut Session<'_, '_>,
    name: &str,
) -> Result<Option<Host>, CliError> {
    let Ok(mut client) = session.channel().await.map(InspectClient::new) else {
        return Ok(None);
    };
    let agent_id = name.to_owned();
    match session
        .call(client.get_host(request(GetAgentRequest { agent_id })))
        .await
    {
        Ok(host) => Ok(Some(host)),
        Err(CliError::Refused(status)) if status.code() == Code::FailedPrecondition => {
            Err(CliError::Message(status.message().to_owned()))
        }
        Err(error @ CliError::TooOld(_)) => Err(error),
        Err(_) => Ok(None),
    }
}
