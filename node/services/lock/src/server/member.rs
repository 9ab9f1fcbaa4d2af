//! A stolen member of this cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use chancery_api::chancery::department::v1::ServerVerdict;
use chancery_api::chancery::lock::v1 as api;
use chancery_common_services::status;
use chancery_department::sight::Sight;
use chancery_raft_store::command::{BeginRotation, RemoveStolenMember};
use chancery_raft_store::model::{
    AuthorityStatus, ConfirmedServer, Member, Rotations, TheftReport,
};
use chancery_raft_store::{Actor, Command, Directory, Refusal};
use tokio::sync::watch;
use tonic::Status;

use super::{ASK_ADMINISTRATOR, Incident, joined_through};
use crate::{Call, HOST_WAIT, LocksService};

const RESOLVE_LIMIT: Duration = Duration::from_secs(2);
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

impl Incident<'_> {
    /// Returns whether a rotation is owed.
    pub(super) async fn of_member(&mut self, node_id: u64) -> Result<bool, Status> {
        let (service, me) = (self.service, self.service.state.consensus().me());
        if node_id == me {
            return Err(Status::failed_precondition(format!(
                "node {node_id} is the server that you have called; run the command on another one. If there is none, restore \
                 the cluster on a new machine, and run `chancery rotate -compromised` there"
            )));
        }
        let stolen = service.state.local().member(node_id).cloned();
        if stolen.is_none()
            && !(1..=service.state.local().cluster().last_node_id).contains(&node_id)
        {
            return Err(Status::not_found(format!(
                "node {node_id} not found; `chancery member list` lists the servers"
            )));
        }
        let rotations = service.state.local().rotations().clone();
        let is_known = rotations.stolen_nodes.contains(&node_id);
        let is_repeat = match self.may_administer {
            true => rotations.is_reported_by(node_id, me, Some(self.call.actor)),
            false => is_known,
        };
        if is_repeat {
            self.response
                .steps
                .push(format!("Node {node_id} is shut out already."));
            if !rotations.is_theft_unresolved() {
                return Ok(false);
            }
        } else if is_known {
            self.response.steps.push(format!(
                "Another caller has locked node {node_id} before. That may have been the thief, so this command starts again."
            ));
        }
        if let Some(address) = address_of(stolen.as_deref()).await {
            self.lock_host_at(address).await;
        }
        // A remote caller may have reached any server, also the thief's.
        let called = if self.call.actor.is_local() { me } else { 0 };
        let suspects = suspects(&service.state.local(), node_id, called, is_repeat);
        let own = service.state.local().departments().own().cloned();
        let department = own.as_ref().map(|own| own.name.as_str());
        let unconfirmed = self.suspect(suspects, department);
        if self.may_administer {
            let is_confirmed = |member: &Member| {
                let id = member.node_id;
                id != node_id
                    && !rotations.stolen_nodes.contains(&id)
                    && !unconfirmed.contains(&id.to_string())
            };
            let rotation = service.rotation(
                self.call.actor,
                self.asked.force_after_seconds,
                is_confirmed,
            );
            match is_repeat {
                true => self.confirm(node_id, rotation).await?,
                false => self.remove(node_id, rotation).await?,
            }
        } else if !is_repeat {
            self.response.failures.push(format!("Node {node_id} is still a member, and its keys are still trusted. {ASK_ADMINISTRATOR}"));
        }
        if service.has_parent {
            let name = department.unwrap_or("NAME");
            self.response.failures.push(format!(
                "The parent cluster still trusts the server's keys. Its administrator must run `chancery lock -server {name}/{node_id}`"
            ));
        }
        Ok(self.may_administer)
    }

    /// Gives the rotation of an earlier call the members that are confirmed now.
    async fn confirm(&self, node_id: u64, rotation: BeginRotation) -> Result<(), Status> {
        if !self.call.dry_run {
            let command = RemoveStolenMember {
                node_id,
                rotation: rotation.clone(),
                ..Default::default()
            };
            let state = &self.service.state;
            state
                .write(self.call.actor, Command::RemoveStolenMember(command))
                .await?;
        }
        self.resume(rotation).await
    }

    async fn remove(&mut self, node_id: u64, rotation: BeginRotation) -> Result<(), Status> {
        let service = self.service;
        let command = RemoveStolenMember {
            node_id,
            secret_sha256: service.cluster_secret_sha256.clone(),
            knew_pin: shares_an_hsm(&service.state.local(), node_id),
            rotation,
        };
        if !self.call.dry_run {
            let outcome = service
                .state
                .write(self.call.actor, Command::RemoveStolenMember(command))
                .await?;
            outcome.accepted().map_err(|refusal| match refusal {
                Refusal::VoterCount => Status::failed_precondition(format!(
                    "node {node_id} is the only voter; stop it, and run `chancery cluster recover` on this server"
                )),
                refusal => status::refused(refusal, "the server"),
            })?;
        }
        self.step(
            "Removed",
            "Would remove",
            &format!("node {node_id} from the cluster"),
        );
        self.step(
            "Ended",
            "Would end",
            "all invitations and tokens, and all sign-ins except yours",
        );
        if !service.cluster_secret_sha256.is_empty() {
            self.step(
                "Stopped",
                "Would stop",
                "joins by the cluster secret; replace it before the next server joins",
            );
        }
        Ok(())
    }
}

/// The members that have joined through the stolen one, or for which the called one cannot vouch, however long ago they
/// joined. A repeat asks only about those that nobody has confirmed yet. `called` is the member whose admin socket the
/// caller uses, or 0.
fn suspects(directory: &Directory, stolen: u64, called: u64, is_repeat: bool) -> Vec<api::Suspect> {
    let links = Vec::from_iter(
        directory
            .members()
            .map(|member| (member.node_id, member.joined_through)),
    );
    let through = joined_through(stolen, &links);
    let rotations = directory.rotations();
    let is_suspect = |member: &Member| {
        let id = member.node_id;
        // Earlier confirmations may be the thief's.
        let is_in_doubt = through.contains(&id)
            || member.arrived_ms.is_some() && !member.is_vouched_for_by(called);
        ![stolen, called].contains(&id)
            && !rotations.stolen_nodes.contains(&id)
            && (rotations.holds_back(member) || !is_repeat && is_in_doubt)
    };
    let suspect = |member: &Member| api::Suspect {
        id: member.node_id.to_string(),
        name: member.node_id.to_string(),
        address: member.peer_address.clone(),
    };
    directory
        .members()
        .filter(|member| is_suspect(member))
        .map(|member| suspect(member))
        .collect()
}

/// Whether other members have keys in a token whose PIN this one knows.
fn shares_an_hsm(directory: &Directory, node_id: u64) -> bool {
    let in_tokens = || {
        directory
            .all_authorities()
            .filter(|authority| authority.backend == "pkcs11")
    };
    let known = BTreeSet::from_iter(
        in_tokens()
            .filter(|a| a.node_id == node_id)
            .flat_map(|a| &a.token_serials),
    );
    in_tokens()
        .filter(|a| a.status() == AuthorityStatus::Active && a.node_id != node_id)
        .any(|a| a.node_id == 0 || a.token_serials.iter().any(|serial| known.contains(serial)))
}

async fn address_of(member: Option<&Member>) -> Option<IpAddr> {
    let resolved = tokio::time::timeout(
        RESOLVE_LIMIT,
        tokio::net::lookup_host(&member?.peer_address),
    )
    .await;
    Some(resolved.ok()?.ok()?.next()?.ip())
}

/// Shuts out the members that the parent cluster reports as stolen. Each node does so, because the parent may refuse
/// the leader. Never returns.
pub async fn follow_parent(service: LocksService, verdicts: watch::Receiver<Vec<ServerVerdict>>) {
    loop {
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        let mut verdicts = verdicts.borrow().clone();
        verdicts.retain(|verdict| verdict.cluster_id == service.state.consensus().cluster_id());
        if !verdicts.is_empty()
            && let Err(status) = obey(&service, &verdicts).await
        {
            tracing::warn!(
                error = status.message(),
                "cannot shut out the server that the parent reports as stolen; retrying"
            );
        }
    }
}

async fn obey(service: &LocksService, verdicts: &[ServerVerdict]) -> Result<(), Status> {
    let ids = |selects: fn(&ServerVerdict) -> bool| {
        BTreeSet::from_iter(
            verdicts
                .iter()
                .filter(|one| selects(one))
                .map(|one| one.node_id),
        )
    };
    let confirmed = &ids(|one| one.is_confirmed) - &ids(|one| !one.is_confirmed);
    let actor = Actor::internal(TheftReport::PARENT);
    let asked = api::LockServerRequest::default();
    let rotation = service.rotation(&actor, None, |member| confirmed.contains(&member.node_id));
    for node_id in ids(|one| one.is_stolen) {
        if !is_to_be_shut_out(&service.state.local(), node_id) {
            continue;
        }
        let stolen = service.state.local().member(node_id).cloned();
        let call = Call {
            actor: &actor,
            sight: Sight::default(),
            responds_everywhere: true,
            wait: HOST_WAIT,
            reason: "on the machine of a server that the parent cluster has locked",
            dry_run: false,
        };
        let mut incident = Incident {
            service,
            call: &call,
            asked: &asked,
            may_administer: true,
            response: Default::default(),
        };
        if let Some(address) = address_of(stolen.as_deref()).await {
            incident.lock_host_at(address).await;
        }
        for failure in &incident.response.failures {
            tracing::warn!(node_id, "{failure}");
        }
        incident.remove(node_id, rotation.clone()).await?;
    }
    // The parent's administrator may confirm further servers later, or force the rotation.
    if let Some(confirmation) = owed_confirmation(service, &actor, &confirmed) {
        service.state.write(&actor, confirmation).await?;
    }
    let resumption = {
        let directory = service.state.local();
        let open = directory
            .rotations()
            .after_theft()
            .filter(|open| open.actor.as_ref() == Some(&actor));
        let has_news = directory
            .unconfirmed_members()
            .any(|member| confirmed.contains(&member.node_id));
        let last_stolen = directory.rotations().stolen_nodes.last();
        let force_after = verdicts
            .iter()
            .find(|one| Some(&one.node_id) == last_stolen)
            .and_then(|one| one.force_after_seconds);
        open.filter(|open| has_news || force_after.is_some() && open.holders_waived_ms.is_none())
            .map(|open| BeginRotation {
                resumes: open.sequence,
                force_after,
                ..rotation
            })
    };
    if let Some(resumption) = resumption {
        service
            .state
            .write(&actor, Command::BeginRotation(resumption))
            .await?;
    }
    Ok(())
}

/// The command that gives the parent's later confirmations to a rotation that has not begun.
fn owed_confirmation(
    service: &LocksService,
    parent: &Actor,
    confirmed: &BTreeSet<u64>,
) -> Option<Command> {
    let directory = service.state.local();
    let rotations = directory.rotations();
    let owed = rotations.owed.as_ref()?;
    let news = directory
        .members()
        .filter(|member| confirmed.contains(&member.node_id) && rotations.holds_back(member));
    let mut rotation = owed.begin.clone();
    rotation
        .confirmed
        .extend(news.map(|member| ConfirmedServer::of(member)));
    let is_needed = rotation != owed.begin && rotation.actor.as_ref() == Some(parent);
    let node_id = *rotations.stolen_nodes.last().filter(|_| is_needed)?;
    Some(Command::RemoveStolenMember(RemoveStolenMember {
        node_id,
        rotation,
        ..Default::default()
    }))
}

/// A node that has left already still has the keys, and a lock in this cluster may be the thief's. Once the list of
/// stolen nodes is full, it may have dropped this one.
fn is_to_be_shut_out(directory: &Directory, node_id: u64) -> bool {
    let rotations = directory.rotations();
    let known = &rotations.stolen_nodes;
    let was_member = (1..=directory.cluster().last_node_id).contains(&node_id);
    !rotations.reported_by_parent().contains(&node_id)
        && (directory.member(node_id).is_some()
            || known.contains(&node_id)
            || was_member && known.len() < Rotations::STOLEN_MAX)
}
