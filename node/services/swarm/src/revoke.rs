//! Revokes agents, tasks, users and swarms: one log entry, and a wait until no node mints for them. Also
//! withdraws revocations.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::swarm::v1 as api;
use chancery_audit::events;
use chancery_common_services::status;
use chancery_department::sight::Sight;
use chancery_identity::id::SpiffeId;
use chancery_identity::swarm::{Lineage, USER_BYTES_MAX};
use chancery_raft_store::command::{
    DeleteSwarm, Lease, RevokeInSwarm, Revoked, WithdrawRevocation,
};
use chancery_raft_store::model::{Revocation, Swarm};
use chancery_raft_store::quota::{LEASE, LEASE_ELSEWHERE};
use chancery_raft_store::{Actor, Command, Directory, Refusal};
use tokio::time::Instant;
use tonic::{Response, Status};

use super::SwarmsService;
use super::{not_found, ownership, revocation_message, rights, wait_for_members};

const REASON_BYTES_MAX: usize = 256;
const DELETED: &str = "the swarm was deleted";

/// Interval at which members that have not confirmed are checked again.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Revokes what the request names. `caller` may do that; `minter` is its ID unless it acts as an
/// administrator.
pub(super) async fn revoke(
    service: &SwarmsService,
    caller: &Actor,
    minter: Option<&SpiffeId>,
    swarm: &Swarm,
    request: &api::RevokeRequest,
) -> Result<Response<api::RevokeResponse>, Status> {
    check_reason(&request.reason)?;
    let target = (&*request.task, &*request.agent, &*request.user, request.all);
    let path = path(service, swarm, target)?;
    if let Some(minter) = minter {
        ownership::check(service, swarm, minter.as_str(), request).await?;
    }
    let command = Command::RevokeInSwarm(RevokeInSwarm {
        name: swarm.name.clone(),
        instance: swarm.instance,
        path,
        minter: minter.map(SpiffeId::to_string).unwrap_or_default(),
    });
    let revoked = write(service, caller, &swarm.name, command).await?;
    Ok(finish(
        service,
        caller,
        &swarm.name,
        &request.user,
        &request.reason,
        revoked,
    )
    .await)
}

/// Deletes a swarm, which revokes its live identities.
pub(super) async fn delete(
    service: &SwarmsService,
    caller: &Actor,
    name: &str,
) -> Result<Response<api::RevokeResponse>, Status> {
    let command = Command::DeleteSwarm(DeleteSwarm { name: name.into() });
    let revoked = write(service, caller, name, command).await?;
    events::swarm_deleted(caller, name);
    Ok(finish(service, caller, name, "", DELETED, revoked).await)
}

/// Records the revocations of swarms that a set has deleted, and waits until no node mints for them.
pub async fn finish_deletions(service: &SwarmsService, caller: &Actor, swarms: &[Arc<Swarm>]) {
    if swarms.is_empty() {
        return;
    }
    let leases: Vec<_> = {
        let (now, directory) = (service.state.earlier_clock(), service.state.local());
        for swarm in swarms {
            if let Some(revocation) = directory.swarms().revocation_of(&swarm.prefix, now) {
                let revocation = revocation_message(service.issuer.trust_domain(), revocation);
                events::swarm_revoked(caller, &swarm.name, &revocation, "", DELETED);
            }
        }
        // The outcome of a set has no leases, so any member may have a whole one.
        let lease = |node_id| Lease {
            node_id,
            left_ms: u64::MAX,
        };
        directory.members().map(|m| lease(m.node_id)).collect()
    };
    wait_for_nodes(service, &leases).await;
}

/// Refuses more revocations, or another swarm, in a department that has reached its limit. Otherwise
/// its members could use up the cluster's limit, or fill the agents with withdrawals.
pub fn check_department(directory: &Directory, path: &str, now: i64) -> Result<(), Status> {
    let (swarms, most) = (directory.swarms(), Revocation::COUNT_OF_DEPARTMENT_MAX);
    match directory.departments().of_path(path) {
        Some(own) if swarms.has_revocations(most, now, |path| own.contains(path)) => {
            Err(Status::resource_exhausted(format!(
                "department {} has {most} revocations, withdrawn ones included, which is its limit; revoke the \
                 whole swarm, ask an administrator of the cluster, or wait until some end",
                own.name
            )))
        }
        _ => Ok(()),
    }
}

/// Withdraws the revocation that the request names: in `swarm`, or without one by its ID.
pub(super) async fn withdraw(
    service: &SwarmsService,
    caller: &Actor,
    sight: &Sight,
    swarm: Option<&Swarm>,
    request: &api::UnrevokeRequest,
) -> Result<Response<api::UnrevokeResponse>, Status> {
    check_reason(&request.reason)?;
    let trust_domain = service.issuer.trust_domain();
    let target = (&*request.task, &*request.agent, &*request.user, request.all);
    let path = match swarm {
        Some(swarm) => path(service, swarm, target)?,
        None => {
            let is_alone = target == ("", "", "", false) && request.swarm.is_empty();
            let id = SpiffeId::parse(&request.id).ok();
            let id = id.filter(|id| is_alone && id.is_member_of(trust_domain));
            id.map(|id| id.path().to_owned()).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "id must be a SPIFFE ID of {trust_domain}, and come without swarm, task, agent, user and all"
                ))
            })?
        }
    };
    let id = format!("spiffe://{trust_domain}{path}");
    let command = Command::WithdrawRevocation(WithdrawRevocation { path: path.clone() });
    let outcome = service.state.write(caller, command).await?.accepted();
    let (swarm, still_covered_by) = {
        let (now, directory) = (service.state.earlier_clock(), service.state.local());
        let swarm = directory.swarms().of_path(&path).map(|s| s.name.clone());
        let covering = directory.swarms().revocation_of(&path, now);
        (
            swarm,
            covering
                .filter(|_| sight.has_path(&path))
                .map(|r| revocation_message(trust_domain, r)),
        )
    };
    outcome.map_err(|refusal| match (refusal, &still_covered_by) {
        (Refusal::NotFound, Some(other)) => Status::not_found(format!(
            "{id} has no revocation of its own; that of {} covers it",
            other.id
        )),
        (Refusal::NotFound, None) => Status::not_found(format!("{id} is not revoked")),
        (refusal, _) => status::refused(refusal, "revocation"),
    })?;
    events::swarm_unrevoked(caller, &swarm.unwrap_or_default(), &id, &request.reason);
    wait_for_members(service).await;
    Ok(Response::new(api::UnrevokeResponse {
        id,
        still_covered_by,
    }))
}

fn check_reason(reason: &str) -> Result<(), Status> {
    let too_long = || format!("reason is longer than {REASON_BYTES_MAX} bytes");
    match reason.len() > REASON_BYTES_MAX {
        true => Err(Status::invalid_argument(too_long())),
        false => Ok(()),
    }
}

/// The path that the fields `task`, `agent`, `user` and `all` of a request name.
fn path(
    service: &SwarmsService,
    swarm: &Swarm,
    target: (&str, &str, &str, bool),
) -> Result<String, Status> {
    match target {
        ("", "", "", true) => Ok(swarm.prefix.clone()),
        // A swarm that no longer has an identity provider may still have agents of its users.
        ("", "", user, false) if !user.is_empty() => match user.len() <= USER_BYTES_MAX {
            true => Ok(format!("{}/{}", swarm.prefix, swarm.user_segment(user))),
            false => Err(Status::invalid_argument(format!(
                "user is longer than {USER_BYTES_MAX} bytes; give the `sub` claim of the user's tokens"
            ))),
        },
        (task, "", "", false) if !task.is_empty() => {
            rights::check_task(task)?;
            Ok(format!("{}/{task}", swarm.prefix))
        }
        ("", agent, "", false) if !agent.is_empty() => {
            let trust_domain = service.issuer.trust_domain();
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
            "name exactly one of task, agent, user and all",
        )),
    }
}

async fn write(
    service: &SwarmsService,
    caller: &Actor,
    swarm: &str,
    command: Command,
) -> Result<Revoked, Status> {
    match service.state.write(caller, command).await?.accepted() {
        Ok(outcome) => Ok(outcome.revoked.unwrap_or_default()),
        Err(Refusal::NotFound) => Err(not_found(swarm)),
        Err(refusal) => Err(status::refused(refusal, "swarm")),
    }
}

async fn finish(
    service: &SwarmsService,
    caller: &Actor,
    swarm: &str,
    user: &str,
    reason: &str,
    Revoked { revocation, leases }: Revoked,
) -> Response<api::RevokeResponse> {
    let revocation = revocation.map(|r| revocation_message(service.issuer.trust_domain(), &r));
    if let Some(revocation) = &revocation {
        events::swarm_revoked(caller, swarm, revocation, user, reason);
    }
    Response::new(api::RevokeResponse {
        revocation,
        unreachable_nodes: wait_for_nodes(service, &leases).await,
    })
}

/// Waits until every node has applied the last write or has stopped minting. Returns those that have
/// not confirmed it.
///
/// A node that has not applied it got its last lease before. So it stops when that lease ends, and
/// within [`LEASE_ELSEWHERE`] at the latest.
async fn wait_for_nodes(service: &SwarmsService, leases: &[Lease]) -> Vec<u64> {
    let (began, members) = (Instant::now(), service.state.members());
    // The write has returned, so its log index is not higher than this one.
    let index = service.state.registry().applied_index();
    loop {
        let holds = members.applied_everywhere(index, CHECK_EVERY, LEASE).await;
        let (waited, seen_ago) = (began.elapsed(), members.seen_ago());
        let has_stopped = |node: &u64| {
            let silent_for = seen_ago.get(node).copied();
            let silent_for = silent_for.unwrap_or_else(|| service.swarms.started.elapsed());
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
