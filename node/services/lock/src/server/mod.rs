//! Shuts out a stolen server: a [`member`] of this cluster, or a [`downstream`] one.
//!
//! The call records that a rotation is owed. The leader begins it when the server can no longer get the new keys, so an
//! interrupted call loses nothing. Hosts are locked before that record is written, or they could get the new keys.

mod downstream;
mod member;

use chancery_common_services::status;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use chancery_api::chancery::lock::v1 as api;
use chancery_cluster::state_handle::breach_status;
use chancery_inspect::disruption::list;
use chancery_inspect::downstream_keys::why_rotation_waits;
use chancery_inspect::host_names::host_name;
use chancery_raft_store::command::{BeginRotation, FEATURE_LEVEL};
use chancery_raft_store::model::{AuthorityKind, ConfirmedServer, Member, RotationReason};
use chancery_raft_store::{Actor, Command};
use tokio::time::Instant;
use tonic::Status;

pub use self::member::follow_parent;
use crate::{Call, LocksService};

/// How long a call waits for the rotation to begin, and how often it looks.
const ROTATION_WAIT: Duration = Duration::from_secs(12);
const INTERVAL: Duration = Duration::from_millis(100);
const ASK_ADMINISTRATOR: &str = "Ask an administrator of the cluster to run the same command";

/// One call, and what it has done so far.
struct Incident<'a> {
    service: &'a LocksService,
    call: &'a Call<'a>,
    asked: &'a api::LockServerRequest,
    may_administer: bool,
    response: api::LockServerResponse,
}

impl LocksService {
    pub(crate) async fn shut_out(
        &self,
        call: &Call<'_>,
        asked: &api::LockServerRequest,
        may_administer: bool,
    ) -> Result<api::LockServerResponse, Status> {
        self.state.consensus().check_feature_level(FEATURE_LEVEL).map_err(|upgrade| {
            Status::failed_precondition(format!(
                "`lock -server` needs a finished upgrade: {upgrade}. If the stolen server holds it back, first run `chancery cluster remove` for it"
            ))
        })?;
        if may_administer {
            let me = self.state.consensus().me();
            let decides = self.state.local().check_decider(me, call.actor);
            decides.map_err(|breach| breach_status(&breach))?;
        }
        let mut incident = Incident {
            service: self,
            call,
            asked,
            may_administer,
            response: Default::default(),
        };
        let owes_rotation = match asked.name.trim().parse() {
            Ok(node_id) => incident.of_member(node_id).await?,
            Err(_) => incident.of_downstream_server().await?,
        };
        if owes_rotation && call.dry_run {
            let steps = &mut incident.response.steps;
            steps.push("Would replace all keys of this cluster.".to_owned());
        } else if owes_rotation {
            incident.wait_for_rotation().await;
        }
        Ok(incident.response)
    }

    /// The rotation of all keys after a theft.
    fn rotation(
        &self,
        actor: &Actor,
        force_after: Option<u32>,
        is_confirmed: impl Fn(&Member) -> bool,
    ) -> BeginRotation {
        let directory = self.state.local();
        let kinds = AuthorityKind::ALL
            .into_iter()
            .filter(|kind| directory.authorities_of(*kind).next().is_some());
        let confirmed = directory.members().filter(|member| is_confirmed(member));
        BeginRotation {
            reason: RotationReason::Compromised.into(),
            kinds: kinds.map(i32::from).collect(),
            force_after,
            actor: Some(actor.clone()),
            confirmed: confirmed
                .map(|member| ConfirmedServer::of(member))
                .collect(),
            ..BeginRotation::default()
        }
    }
}

impl Incident<'_> {
    fn step(&mut self, done: &str, would: &str, what: &str) {
        let verb = if self.call.dry_run { would } else { done };
        self.response.steps.push(format!("{verb} {what}."));
    }

    /// Reports those that the request does not confirm, and returns their names. `department` is that of their cluster.
    fn suspect(
        &mut self,
        suspects: Vec<api::Suspect>,
        department: Option<&str>,
    ) -> BTreeSet<String> {
        let mut confirmed = BTreeSet::new();
        for name in &self.asked.confirmed {
            match split_node(name) {
                Some((other, _)) if Some(other) != department => self.response.failures.push(format!(
                    "-confirmServer {name:.256} has confirmed nothing, because the stolen server is in another cluster. Correct the \
                     name, or pass it to `lock -server` for the stolen server of that department"
                )),
                Some((_, node_id)) => {
                    confirmed.insert(node_id.to_string());
                }
                None => {
                    confirmed.insert(name.clone());
                }
            }
        }
        let is_named = |text: &String| confirmed.contains(text);
        // A thief's server may claim the ID of another.
        let is_unique =
            |one: &api::Suspect| suspects.iter().filter(|other| other.id == one.id).count() == 1;
        let open = suspects
            .iter()
            .filter(|one| !(is_named(&one.name) || is_named(&one.id) && is_unique(one)));
        let open = Vec::from_iter(open.cloned());
        let names = open.iter().map(|one| one.name.clone()).collect();
        self.response.suspects.extend(open);
        names
    }

    /// Locks the agent on the server's machine. Several hosts at one address are behind a gateway, and those on
    /// loopback are on this machine, so it only names them. A failure must not keep the server in its cluster.
    async fn lock_host_at(&mut self, address: IpAddr) {
        let hosts = self.service.hosts_at(address).await;
        let mut former = self.service.hosts_formerly_at(address);
        former.retain(|one| hosts.iter().all(|host| host.path != one.path));
        let former = {
            let directory = self.service.state.local();
            list(
                former
                    .iter()
                    .map(|host| host_name(&directory, &self.call.sight, &host.path)),
            )
        };
        self.response.steps.extend(former.map(|names| {
            format!("These hosts had the server's address {address} before they called from another, and are not locked: {names}. Lock each that ran on that machine.")
        }));
        match &hosts[..] {
            [host] if !address.is_loopback() => {
                match self.service.lock_host(self.call, &host.path).await {
                    Ok(effect) => self.response.effects.push(effect),
                    Err(status) => {
                        let name =
                            host_name(&self.service.state.local(), &self.call.sight, &host.path);
                        self.response.failures.push(format!(
                            "The host {name} on the server's machine may not be locked ({}). Run `chancery lock -host` for it",
                            status.message()
                        ));
                    }
                }
            }
            _ => {
                let directory = self.service.state.local();
                let names = list(
                    hosts
                        .iter()
                        .map(|host| host_name(&directory, &self.call.sight, &host.path)),
                );
                self.response.steps.extend(names.map(|names| {
                    format!("These hosts have the server's address {address}, and are not locked: {names}. Lock each that ran on that machine.")
                }));
            }
        }
    }

    /// Applies this call's `-force` and confirmations to the rotation that an earlier call has begun.
    async fn resume(&self, rotation: BeginRotation) -> Result<(), Status> {
        let state = &self.service.state;
        let begun = {
            let directory = state.local();
            let rotations = directory.rotations();
            rotations
                .after_theft()
                .filter(|_| rotations.owed.is_none())
                .map(|open| open.sequence)
        };
        if let Some(resumes) = begun.filter(|_| !self.call.dry_run) {
            let command = Command::BeginRotation(BeginRotation {
                resumes,
                ..rotation
            });
            let outcome = state.write(self.call.actor, command).await?;
            outcome
                .accepted()
                .map_err(|refusal| status::refused(refusal, "the rotation"))?;
        }
        Ok(())
    }

    async fn wait_for_rotation(&mut self) {
        let limit = Instant::now() + ROTATION_WAIT;
        loop {
            {
                let directory = self.service.state.local();
                let Some(owed) = &directory.rotations().owed else {
                    self.response.has_rotation = true;
                    return;
                };
                let needs_pin = owed.awaits_pin
                    && owed
                        .node_ids
                        .iter()
                        .all(|id| directory.member(*id).is_none());
                let needs_person = needs_pin || directory.servers_to_confirm().next().is_some();
                if needs_person || Instant::now() >= limit {
                    let why = why_rotation_waits(&directory);
                    self.response.failures.push(why.unwrap_or_else(|| {
                        "the rotation has not begun yet; see `chancery status`".to_owned()
                    }));
                    return;
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The parts of `DEPARTMENT/NODE`.
fn split_node(name: &str) -> Option<(&str, u64)> {
    let (department, node) = name.split_once('/')?;
    Some((department, node.parse().ok()?))
}

/// The `stolen` server's successors by a relation of "joined through", through any number of steps.
fn joined_through<T: Ord + Clone>(stolen: T, links: &[(T, T)]) -> BTreeSet<T> {
    let (mut found, mut todo) = (BTreeSet::new(), vec![stolen.clone()]);
    while let Some(through) = todo.pop() {
        let next = links
            .iter()
            .filter(|(server, by)| *by == through && *server != stolen);
        todo.extend(
            next.map(|(server, _)| server.clone())
                .filter(|server| found.insert(server.clone())),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn joined_through_follows_chains_and_ends_in_cycles() {
        let links = [(2, 1), (3, 2), (1, 3), (4, 9), (5, 4)];
        assert_eq!(Vec::from_iter(super::joined_through(1, &links)), [2, 3]);
    }
}
