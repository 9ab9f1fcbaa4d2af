//! The calls of a workload that is a minter of a swarm, and has no role that would allow those of `Swarms`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{Session, request};
use chancery_api::chancery::access::v1::GetCallerRequest;
use chancery_api::chancery::swarm::v1::{
    GetSwarmRequest, ListIdentitiesRequest, LiveIdentity, Template,
};
use tonic::Code;

use super::Name;
use super::mint::minter;
use crate::verbs::signin;

/// The roles of a caller with an X.509-SVID that is not an administrator's; `None` for all other callers. Asking
/// first keeps refused calls out of the audit log.
pub(super) async fn roles(session: &mut Session<'_, '_>) -> Result<Option<Vec<String>>, CliError> {
    if session.socket().is_some() {
        return Ok(None);
    }
    let mut client = signin::client(session).await?;
    let caller = match session
        .call(client.get_caller(request(GetCallerRequest {})))
        .await
    {
        // The command's own call reports it.
        Err(CliError::Refused(_)) => return Ok(None),
        caller => caller?,
    };
    let is_workload = !caller.is_admin && caller.id.starts_with("spiffe://");
    let roles = caller.bindings.into_iter().map(|binding| binding.role);
    Ok(is_workload.then(|| roles.collect()))
}

/// The swarm's template; `None` if the server is too old to show it to a minter.
pub(super) async fn template(
    session: &mut Session<'_, '_>,
    name: &Name,
) -> Result<Option<Template>, CliError> {
    let mut client = minter(session).await?;
    let call = client.get_template(request(GetSwarmRequest { name: name.get() }));
    match session.call(call).await {
        Err(CliError::Refused(status)) if status.code() == Code::Unimplemented => Ok(None),
        template => template.map(Some),
    }
}

/// The first result of `pick` for the minter's live identities, in one task or in all.
pub(super) async fn find<T>(
    session: &mut Session<'_, '_>,
    name: &Name,
    task: &str,
    pick: impl Fn(&LiveIdentity) -> Option<T>,
) -> Result<Option<T>, CliError> {
    let mut client = minter(session).await?;
    let mut pages = Pages::default();
    while let Some(page_token) = pages.token() {
        let call = client.list_identities(request(ListIdentitiesRequest {
            swarm: name.get(),
            task: task.to_owned(),
            page_token,
            page_size: 0,
        }));
        let page = session.call(call).await?;
        if let Some(found) = page.identities.iter().find_map(&pick) {
            return Ok(Some(found));
        }
        pages.advance(page.next_page_token)?;
    }
    Ok(None)
}
