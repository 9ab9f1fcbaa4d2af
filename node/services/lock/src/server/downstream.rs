//! A stolen server of a downstream cluster.

use std::sync::Arc;

use chancery_api::chancery::cluster::v1::ReportedMember;
use chancery_api::chancery::lock::v1 as api;
use chancery_common_services::status;
use chancery_department::health;
use chancery_department::sight::Sight;
use chancery_inspect::host_names::{self, host_name};
use chancery_raft_store::command::{BeginRotation, ReportStolenServer};
use chancery_raft_store::model::{Agent, ChildStanding, Department, DownstreamMember};
use chancery_raft_store::{Command, Directory};
use tonic::Status;

use super::{ASK_ADMINISTRATOR, Incident, split_node};

impl Incident<'_> {
    /// Returns whether a rotation is owed.
    pub(super) async fn of_downstream_server(&mut self) -> Result<bool, Status> {
        let (service, state) = (self.service, &self.service.state);
        let (stolen, path) = find(&state.local(), self.asked.name.trim())?;
        let is_repeat = stolen
            .member
            .as_ref()
            .is_some_and(|member| member.is_stolen);
        let suspects = suspects(&state.local(), &stolen, &path, is_repeat, state.own_clock());
        let department = state.local().departments().of_server(&path).cloned();
        let open = self.suspect(
            suspects
                .iter()
                .map(|(_, suspect)| suspect.clone())
                .collect(),
            department.as_ref().map(|one| one.name.as_str()),
        );
        let address = service.address_of(&stolen).await;
        if !is_repeat {
            let mut effect = service.lock_host(self.call, &stolen.path).await?;
            if self.may_administer {
                // The rest of this call ends all that.
                effect = api::Effect {
                    locks: effect.locks,
                    hits: effect.hits,
                    failures: effect.failures,
                    ..Default::default()
                };
            }
            self.response.effects.push(effect);
        }
        if let Some(address) = address {
            self.lock_host_at(address).await;
        }
        let isolated = department.filter(|one| one.is_isolated());
        match stolen.member.as_deref().filter(|member| member.node_id != 0) {
            Some(member) => {
                self.response.cluster_id.clone_from(&member.cluster_id);
                self.response.node_id = member.node_id;
            }
            None if isolated.is_some() => self.response.failures.push(
                "It has never reported its node ID, so its cluster cannot find it. Run `chancery lock -server NODE` there".to_owned(),
            ),
            None => {}
        }
        if self.may_administer {
            let paths = |is_open: bool| {
                let selected = suspects
                    .iter()
                    .filter(|(_, suspect)| open.contains(&suspect.name) == is_open);
                selected.map(|(path, _)| path.clone()).collect()
            };
            // The thief had no right here, so only an earlier theft puts this cluster's own members in doubt.
            let rotations = state.local().rotations().clone();
            let rotation = BeginRotation {
                downstream: vec![path.clone()],
                ..service.rotation(self.call.actor, self.asked.force_after_seconds, |member| {
                    !rotations.holds_back(member)
                })
            };
            let rotation_again = rotation.clone();
            let command = ReportStolenServer {
                stolen: stolen.path.clone(),
                unconfirmed: paths(true),
                confirmed: paths(false),
                force_after: self.asked.force_after_seconds,
                rotation: isolated.is_none().then_some(rotation),
            };
            if !self.call.dry_run {
                let outcome = state
                    .write(self.call.actor, Command::ReportStolenServer(command))
                    .await?;
                outcome
                    .accepted()
                    .map_err(|refusal| status::refused(refusal, "the server"))?;
            }
            if is_repeat && isolated.is_none() {
                self.resume(rotation_again).await?;
            }
            self.step("Told", "Would tell", "its cluster to remove it, to end all invitations and sign-ins, and to replace its keys");
        } else {
            self.response.failures.push(format!("It is still a member of its cluster, and its keys are still trusted. {ASK_ADMINISTRATOR}"));
        }
        let directory = state.local();
        let mut others = directory
            .fellow_servers(&stolen)
            .filter(|other| other.path != stolen.path && !other.is_banned());
        if !others
            .any(|other| !open.contains(&host_name(&directory, &Sight::default(), &other.path)))
        {
            let remedy = match isolated.as_ref() {
                _ if !open.is_empty() => {
                    "Confirm those of its other servers that are yours, and lock the rest"
                        .to_owned()
                }
                Some(department) => format!(
                    "Run `chancery department retire {} -force`, because the thief has its root",
                    department.name
                ),
                None => "Restore it on a new machine, and run `chancery rotate -compromised` there, and then here"
                    .to_owned(),
            };
            self.response.failures.push(format!(
                "No server is left that could remove it from its cluster. {remedy}"
            ));
        }
        Ok(self.may_administer
            && isolated.is_none()
            && (!is_repeat || directory.rotations().is_theft_unresolved()))
    }
}

/// The agent of the server, and the path with which it calls as a downstream server.
fn find(directory: &Directory, name: &str) -> Result<(Arc<Agent>, String), Status> {
    let by_node = split_node(name).and_then(|(department, node_id)| {
        Some((directory.departments().get(department)?, node_id))
    });
    let agent = match by_node {
        Some((department, node_id)) => {
            let is_it = |agent: &&Arc<Agent>| {
                agent
                    .member
                    .as_ref()
                    .is_some_and(|member| member.node_id == node_id)
            };
            let found = Vec::from_iter(directory.enrolled_servers(department).filter(is_it));
            if found.len() > 1 {
                let names = Vec::from_iter(
                    found
                        .iter()
                        .map(|agent| host_name(directory, &Sight::default(), &agent.path)),
                );
                return Err(Status::failed_precondition(format!(
                    "several servers have reported as node {node_id}; `chancery host list` shows their addresses. Use one of: {}",
                    names.join(", ")
                )));
            }
            found.first().copied()
        }
        None => host_names::find(directory, &Sight::default(), name)?
            .and_then(|path| directory.agent(&path)),
    };
    let agent = agent.ok_or_else(|| match by_node {
        Some((department, node_id)) => unknown_node(directory, department, node_id),
        None => Status::not_found(
            "server not found; name a node ID of `chancery member list`, or DEPARTMENT/NODE, or a department's server in \
             `chancery host list`",
        ),
    })?;
    let entry = directory
        .authorized_entries(&agent.path)
        .into_iter()
        .find(|entry| entry.downstream);
    let entry = entry.ok_or_else(|| {
        Status::failed_precondition("that host is no server; use `chancery lock -host`")
    })?;
    Ok((Arc::clone(agent), entry.spiffe_path.to_string()))
}

/// A server is on record with another node ID once a cluster that was recovered from its disk has taken over. If that
/// is a thief's cluster, a rotation would give it a CA of the new root.
fn unknown_node(directory: &Directory, department: &Department, node_id: u64) -> Status {
    let (name, path) = (&department.name, department.server_path());
    let has_several_clusters = directory
        .children_of(&path)
        .any(|child| !child.is_current() && child.standing() != ChildStanding::Retired);
    let first_step = match has_several_clusters {
        true => {
            "A thief's copy of it may have taken the department over. First find each cluster that is not the department's \
             in `chancery cluster children`, and run `chancery cluster retire-child` for it. Then"
        }
        false => "Check the ID with `chancery member list` there. If it is right,",
    };
    Status::not_found(format!(
        "this cluster has no record of node {node_id} of department {name}. {first_step} run `chancery lock -server {node_id}` \
         in the department, and `chancery rotate -compromised -downstream {}` here",
        directory.spiffe_id(&path)
    ))
}

/// The other servers with this path, each with the path of its agent, except founders that this cluster has enrolled.
/// A thief with rights in their cluster can have any of its members invite a server and vouch for it.
fn suspects(
    directory: &Directory,
    stolen: &Agent,
    path: &str,
    is_repeat: bool,
    now: i64,
) -> Vec<(String, api::Suspect)> {
    let servers = Vec::from_iter(directory.fellow_servers(stolen));
    let reported = |member: &DownstreamMember| -> Option<ReportedMember> {
        let record = directory
            .departments()
            .health_of(path, &member.cluster_id)?;
        let own = health::reports(directory, record, now).into_iter().next()?;
        own.members
            .into_iter()
            .find(|one| one.id == member.node_id.to_string())
    };
    let is_unique = |member: &DownstreamMember| {
        let all = servers.iter().filter_map(|other| other.member.as_deref());
        all.filter(|other| other.is(member)).count() == 1
    };
    let is_suspect = |agent: &Agent| match agent.member.as_deref() {
        known if is_repeat => known.is_some_and(|member| member.is_unconfirmed),
        Some(member) => {
            let is_founder = reported(member).is_some_and(|one| one.joined_through == 0);
            !(is_founder && member.vouched_by.is_empty() && is_unique(member))
        }
        // SPIRE's servers report no node.
        None => agent.return_within.is_some(),
    };
    let others = servers.iter().filter(|agent| {
        agent.path != stolen.path
            && !agent.is_banned()
            && !agent.member.as_ref().is_some_and(|member| member.removed)
    });
    let suspect = |agent: &&Arc<Agent>| {
        let member = agent.member.as_deref().filter(|member| member.node_id != 0);
        let suspect = api::Suspect {
            id: member
                .map(|member| member.node_id.to_string())
                .unwrap_or_default(),
            name: host_name(directory, &Sight::default(), &agent.path),
            address: member
                .and_then(reported)
                .map(|one| one.address)
                .unwrap_or_default(),
        };
        (agent.path.clone(), suspect)
    };
    others
        .filter(|agent| is_suspect(agent))
        .map(suspect)
        .collect()
}
