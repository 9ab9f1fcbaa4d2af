//! Revokes agents, tasks and swarms: one log entry, and a wait until no node mints for them.

use std::time::Duration;

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::id::SpiffeId;
use chancery_identity::swarm::Lineage;
use chancery_raft_store::command::{DeleteSwarm, Lease, RevokeInSwarm, Revoked};
use chancery_raft_store::model::Swarm;
use chancery_raft_store::quota::{LEASE, LEASE_ELSEWHERE};
use chancery_raft_store::{Command, Refusal};
use tokio::time::Instant;
use tonic::{Response, Status};

use super::{audit, not_found, revocation_message, rights};
use crate::service::{Context, status};

const REASON_BYTES_MAX: usize = 256;

/// Interval at which members that have not confirmed are checked again.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Revokes what the request names. `caller` may do that.
pub(super) async fn revoke(
    context: &Context,
    caller: &str,
    swarm: &Swarm,
    request: &api::RevokeRequest,
) -> Result<Response<api::RevokeResponse>, Status> {
    if request.reason.len() > REASON_BYTES_MAX {
        let text = format!("reason is longer than {REASON_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(text));
    }
    let command = Command::RevokeInSwarm(RevokeInSwarm {
        name: swarm.name.clone(),
        instance: swarm.instance,
        path: path(context, swarm, request)?,
    });
    let revoked = write(context, &swarm.name, command).await?;
    Ok(finish(context, caller, &swarm.name, &request.reason, revoked).await)
}

/// Deletes a swarm, which revokes its live identities.
pub(super) async fn delete(
    context: &Context,
    caller: &str,
    name: &str,
) -> Result<Response<api::RevokeResponse>, Status> {
    let command = Command::DeleteSwarm(DeleteSwarm { name: name.into() });
    let revoked = write(context, name, command).await?;
    audit::deleted(caller, name);
    Ok(finish(context, caller, name, "the swarm was deleted", revoked).await)
}

/// The path that a request names.
fn path(context: &Context, swarm: &Swarm, request: &api::RevokeRequest) -> Result<String, Status> {
    match (&*request.task, &*request.agent, request.all) {
        ("", "", true) => Ok(swarm.prefix.clone()),
        (task, "", false) if !task.is_empty() => {
            rights::check_task(task)?;
            Ok(format!("{}/{task}", swarm.prefix))
        }
        ("", agent, false) if !agent.is_empty() => {
            let trust_domain = context.issuer.trust_domain();
            let is_agent = |id: &SpiffeId| {
                id.is_member_of(trust_domain) && Lineage::of(&swarm.prefix, id.path()).is_some()
            };
            let id = SpiffeId::parse(agent).ok().filter(is_agent);
            id.map(|id| id.path().to_owned()).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "agent must be a whole SPIFFE ID of this swarm, like spiffe://{trust_domain}{}/TASK/AGENT",
                    swarm.prefix
                ))
            })
        }
        _ => Err(Status::invalid_argument(
            "name exactly one of task, agent and all",
        )),
    }
}

async fn write(context: &Context, swarm: &str, command: Command) -> Result<Revoked, Status> {
    match context.state.write(command).await?.accepted() {
        Ok(outcome) => Ok(outcome.revoked.unwrap_or_default()),
        Err(Refusal::NotFound) => Err(not_found(swarm)),
        Err(refusal) => Err(status::refused(refusal, "swarm")),
    }
}

async fn finish(
    context: &Context,
    caller: &str,
    swarm: &str,
    reason: &str,
    Revoked { revocation, leases }: Revoked,
) -> Response<api::RevokeResponse> {
    let revocation = revocation.map(|r| revocation_message(context.issuer.trust_domain(), &r));
    if let Some(revocation) = &revocation {
        audit::revoked(caller, swarm, revocation, reason);
    }
    Response::new(api::RevokeResponse {
        revocation,
        unreachable_nodes: wait_for_nodes(context, &leases).await,
    })
}

/// Waits until every node has applied the last write or has stopped minting. Returns those that have
/// not confirmed it.
///
/// A node that has not applied it got its last lease before. So it stops when that lease ends, and
/// within [`LEASE_ELSEWHERE`] at the latest.
async fn wait_for_nodes(context: &Context, leases: &[Lease]) -> Vec<u64> {
    let (began, members) = (Instant::now(), &context.members);
    // The write has returned, so its log index is not higher than this one.
    let index = context.state.registry().applied_index();
    loop {
        let holds = members.applied_everywhere(index, CHECK_EVERY, LEASE).await;
        let (waited, seen_ago) = (began.elapsed(), members.seen_ago());
        let has_stopped = |node: &u64| {
            let silent_for = seen_ago.get(node).copied();
            let silent_for = silent_for.unwrap_or_else(|| context.swarms.started.elapsed());
            let mut own = leases.iter().filter(|lease| lease.node_id == *node);
            silent_for >= LEASE_ELSEWHERE
                && own.all(|lease| waited >= Duration::from_millis(lease.left_ms))
        };
        if waited >= LEASE_ELSEWHERE || holds.missing.iter().all(has_stopped) {
            return holds.missing;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
