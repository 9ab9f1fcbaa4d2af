//! Keeps a minter from listing and revoking the identities of a swarm's other minters.

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::swarm::is_of_minter;
use chancery_raft_store::model::Swarm;
use tonic::Status;

use super::{SwarmsService, rights};

const INSTEAD: &str =
    "revoke your own agents by their IDs, or ask an administrator to run `chancery swarm revoke`";

/// A page of this minter's identities. Its token names one of them, and never another minter's.
pub(super) async fn list(
    service: &SwarmsService,
    swarm: &Swarm,
    minter: &str,
    mut request: api::ListIdentitiesRequest,
) -> Result<api::ListIdentitiesResponse, Status> {
    if !request.task.is_empty() {
        rights::check_task(&request.task)?;
    }
    let wanted = std::mem::take(&mut request.page_size) as usize;
    // The state says which nodes have minted.
    service.state.ensure_latest().await?;
    loop {
        let mut page = service.swarms.peers.list(swarm, &request).await;
        page.identities.retain(|live| live.minter == minter);
        let mut has_more = !page.next_page_token.is_empty();
        if has_more && page.identities.is_empty() {
            request.page_token = page.next_page_token;
            continue;
        }
        if wanted > 0 && page.identities.len() > wanted {
            page.identities.truncate(wanted);
            has_more = true;
        }
        let last = page.identities.last().filter(|_| has_more);
        page.next_page_token = last.map(|last| last.spiffe_id.clone()).unwrap_or_default();
        return Ok(page);
    }
}

/// Checks a request that names exactly one agent, task or user.
pub(super) async fn check(
    service: &SwarmsService,
    swarm: &Swarm,
    minter: &str,
    request: &api::RevokeRequest,
) -> Result<(), Status> {
    if swarm.secret.is_empty() || swarm.minters.iter().all(|known| known == minter) {
        return Ok(());
    }
    if !request.task.is_empty() {
        return check_task(service, swarm, minter, &request.task).await;
    }
    match request.agent.rsplit_once('/') {
        Some((_, agent)) if is_of_minter(&swarm.secret, minter, agent) => Ok(()),
        Some(_) => Err(Status::permission_denied(format!(
            "{minter} has not minted {}; ask its minter or an administrator to revoke it",
            request.agent
        ))),
        None => Err(Status::permission_denied(format!(
            "the revocation of a user would apply to all minters of swarm {:?}; {INSTEAD}",
            swarm.name
        ))),
    }
}

/// The name of a task shows no minter, so this asks the nodes for the task's live identities.
async fn check_task(
    service: &SwarmsService,
    swarm: &Swarm,
    minter: &str,
    task: &str,
) -> Result<(), Status> {
    // The state says which nodes have minted.
    service.state.ensure_latest().await?;
    let mut request = api::ListIdentitiesRequest {
        swarm: swarm.name.clone(),
        task: task.to_owned(),
        ..api::ListIdentitiesRequest::default()
    };
    loop {
        let page = service.swarms.peers.list(swarm, &request).await;
        if page.identities.iter().any(|live| live.minter != minter) {
            return Err(Status::permission_denied(format!(
                "task {task:?} has agents of another minter; {INSTEAD}"
            )));
        }
        if let Some(node) = page.incomplete_nodes.first() {
            return Err(Status::failed_precondition(format!(
                "task {task:?} may have agents of another minter, because node {node} cannot list all that it has \
                 minted; {INSTEAD}"
            )));
        }
        if page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}
