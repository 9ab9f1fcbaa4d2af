//! `chancery.host.v1.Hosts`: counts, groups and removes hosts.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::call::permit;
use chancery_api::chancery::host::v1 as api;
use chancery_api::chancery::host::v1::hosts_server::Hosts;
use chancery_cluster::state_handle::{StateHandle, breach_status};
use chancery_common_services::{dependents, notice, propagation, sight, status};
use chancery_department::sight::Sight;
use chancery_grpc_service::grpc_service;
use chancery_inspect::host_names;
use chancery_raft_store::command::{Breach, Rule, SetHostGroup};
use chancery_raft_store::model::{Agent, LockKind, LockOwner, Right};
use chancery_raft_store::{Command, Directory, Refusal};
use tonic::{Request, Response, Status};

use crate::removal::{self, Removal};

pub(crate) struct HostsService {
    pub(crate) state: StateHandle,
}

#[grpc_service]
impl Hosts for HostsService {
    async fn confirm_group(
        &self,
        request: Request<api::ConfirmGroupRequest>,
    ) -> Result<Response<api::ConfirmGroupResponse>, Status> {
        self.state.ensure_latest().await?;
        let path = host_names::path_of_name(&self.state.local(), &request.get_ref().name);
        // For a name that the caller cannot see, the error must not depend on its entries.
        if sight(&self.state, &request)?.has_path(&path)
            && let Some(rights) = permit(&request)?.rights()
        {
            let directory = self.state.local();
            let agents = Vec::from_iter(directory.hosts_named(&path));
            dependents::check(&directory, rights, &agents, Some(&path))?;
        }
        let command = Command::SetHostGroup(SetHostGroup {
            path: path.clone(),
            is_group: true,
        });
        let outcome = self.state.write(permit(&request)?.actor(), command).await?;
        outcome.accepted().map_err(|refusal| match refusal {
            Refusal::NotFound => Status::not_found(
                "no host has this name; `chancery host list` shows the hosts, and `chancery invite host NAME -count N` starts a group",
            ),
            refusal => status::refused(refusal, "group"),
        })?;
        let hosts = self.state.local().hosts_named(&path).count() as u64;
        Ok(Response::new(api::ConfirmGroupResponse { hosts }))
    }

    async fn count_hosts(
        &self,
        request: Request<api::CountHostsRequest>,
    ) -> Result<Response<api::CountHostsResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let freshness = self.state.linearizable().await;
        let directory = self.state.local();
        let hosts = match sight.is_whole() {
            true => directory.host_count(),
            false => sight
                .agents(&directory)
                .filter(|agent| !agent.is_server())
                .count(),
        };
        let entries = sight.written_entry_count(&directory);
        let counts = api::CountHostsResponse {
            hosts: hosts as u64,
            entries: entries as u64,
        };
        Ok(freshness.mark(notice::within(&sight, counts)))
    }

    async fn remove_host(
        &self,
        request: Request<api::RemoveHostRequest>,
    ) -> Result<Response<api::Removal>, Status> {
        let (permit, sight) = (permit(&request)?, sight(&self.state, &request)?);
        self.state.ensure_latest().await?;
        let now = self.state.expiry_clock();
        let (removal, name) = {
            let directory = self.state.local();
            let (agents, name) = select(&directory, &sight, &request.get_ref().name)?;
            // `apply` would refuse the eviction only after the entries are gone.
            if let Some((rights, _)) = permit
                .rights()
                .filter(|(rights, _)| !rights.everywhere(Right::Respond))
            {
                agents.iter().try_for_each(|agent| {
                    check_eviction(&directory, agent, |name| rights.within(Right::Revoke, name))
                })?;
            }
            if let Some(rights) = permit.rights() {
                dependents::check(&directory, rights, &agents, name.as_deref())?;
            }
            agents
                .iter()
                .try_for_each(|agent| check_stays_out(&directory, agent))?;
            (
                plan(&directory, &sight, &agents, name.as_deref(), now),
                name,
            )
        };
        if request.get_ref().dry_run {
            return Ok(Response::new(removal.report));
        }
        removal.carry_out(&self.state, permit.actor()).await?;
        if let Some(path) = name.filter(|path| self.state.local().is_confirmed_group(path)) {
            let command = Command::SetHostGroup(SetHostGroup {
                path,
                is_group: false,
            });
            removal::write(&self.state, permit.actor(), command).await?;
        }
        Ok(propagation::wait(&self.state, Response::new(removal.report)).await)
    }
}

/// The hosts that a text names, and their name unless other hosts keep it.
fn select<'a>(
    directory: &'a Directory,
    sight: &Sight,
    text: &str,
) -> Result<(Vec<&'a Arc<Agent>>, Option<String>), Status> {
    let path = host_names::path_of_name(directory, text);
    if sight.has_path(&path) && directory.is_confirmed_group(&path) {
        return Ok((directory.hosts_named(&path).collect(), Some(path)));
    }
    let agent = host_names::find(directory, sight, text)?.and_then(|path| directory.agent(&path));
    let agent = agent
        .ok_or_else(|| Status::not_found("host not found; `chancery host list` shows the hosts"))?;
    if agent.is_server() && !agent.member.as_ref().is_some_and(|member| member.removed) {
        return Err(Status::failed_precondition(
            "that is a server of a downstream cluster; run `chancery cluster remove` there, or `chancery department retire` here",
        ));
    }
    let name = host_names::alias_of(directory, sight, &agent.path)
        .filter(|name| !directory.name_holders(name).is_group());
    Ok((vec![agent], name.map(str::to_owned)))
}

fn check_eviction(
    directory: &Directory,
    agent: &Agent,
    may_revoke: impl Fn(&str) -> bool,
) -> Result<(), Status> {
    let id = directory.spiffe_id(&agent.path);
    let owner = match directory.owner_of(agent) {
        "" => directory.departments().own().map_or("", |own| &own.name),
        owner => owner,
    };
    let is_shared = agent.department.is_empty()
        && (agent.is_banned()
            || directory
                .departments()
                .all()
                .any(|d| d.name != owner && d.shares(&agent.path)));
    let rule = if directory
        .locks()
        .of(LockKind::Host, &id)
        .any(|lock| lock.owner() == LockOwner::Platform)
    {
        Rule::LockOwner
    } else if owner.is_empty() || is_shared || !may_revoke(owner) {
        Rule::SharedHost
    } else {
        return Ok(());
    };
    Err(breach_status(&Breach::new(
        rule,
        "",
        &id,
        LockOwner::Platform.as_str(),
    )))
}

/// The record is the ban. Without it, only a lock keeps a host from attesting again.
fn check_stays_out(directory: &Directory, agent: &Agent) -> Result<(), Status> {
    let id = directory.spiffe_id(&agent.path);
    let is_locked = || {
        let mut locks = directory.locks().of(LockKind::Host, &id);
        locks.any(|lock| lock.until == 0 && lock.owner() != LockOwner::Department)
    };
    if !agent.is_banned_for_good() || agent.attestation_type == Agent::JOIN_TOKEN || is_locked() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "{id} is banned, and after its removal it could join again; to keep it out, first run `chancery lock -host` without `-for`; to lift the ban, run `chancery agent evict`"
    )))
}

fn plan(
    directory: &Directory,
    sight: &Sight,
    agents: &[&Arc<Agent>],
    name: Option<&str>,
    now: i64,
) -> Removal {
    let mut removal = Removal::default();
    removal.add_hosts(directory, sight, agents);
    // The removal of a banned host would open its invitation again.
    let banned = agents.iter().filter(|agent| agent.is_banned_for_good());
    let closed = BTreeSet::from_iter(banned.filter_map(|agent| agent.origin.as_deref()));
    let origin_of = |sha256: &[u8]| match directory.invitation(sha256) {
        Some(invitation) => Some(invitation.origin()),
        None => directory.origin_of_token(sha256).cloned(),
    };
    removal.add_invitations(directory, now, |one| {
        name == Some(one.name) || origin_of(one.sha256).is_some_and(|from| closed.contains(&from))
    });
    let entries = dependents::used_only_by(directory, agents, name);
    removal.add_entries(directory, entries.into_iter());
    let notes = &mut removal.report.notes;
    notes.extend(agents.iter().find(|agent| !agent.locked && agent.attestation_type != Agent::JOIN_TOKEN).map(|agent| {
        format!("The machine can join again by {}, so switch it off or withdraw that credential.", agent.attestation_type)
    }));
    notes.extend(agents.iter().any(|agent| !agent.locked && now < agent.expires_at).then(|| {
        "SVIDs that it has received stay valid until they expire. For a stolen host, run `chancery lock -host` before you remove it.".to_owned()
    }));
    removal
}
