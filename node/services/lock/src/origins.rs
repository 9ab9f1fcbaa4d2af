//! The ways of joining that a lock closes, those that it cannot close, and who else has used them.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::lock::v1 as api;
use chancery_inspect::disruption::list;
use chancery_inspect::downstream_keys;
use chancery_inspect::host_names::{alias_of, host_name};
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::model::{Agent, LockKind, LockOwner, Origin, OriginKind};

use crate::Planner;
use crate::effect::remaining;
use crate::hits::add_hit;
use crate::target::own_path;

impl Planner<'_> {
    pub(crate) fn locked_agent(&self, command: &SetLocks) -> Option<&Arc<Agent>> {
        let lock = command
            .lock
            .as_ref()
            .filter(|lock| lock.kind() == LockKind::Host)?;
        self.directory.agent(own_path(self.directory, lock)?)
    }

    pub(crate) fn add_origins(&self, command: &SetLocks, effect: &mut api::Effect) {
        if let Some(agent) = self.locked_agent(command) {
            self.add_origin_of(agent, effect);
            self.add_other_joins(agent, effect);
            self.add_fellow_servers(agent, effect);
        }

        let invited = self
            .ended_invitations(command)
            .iter()
            .map(|one| one.origin())
            .collect();
        effect.remaining.extend(self.hosts_of(&invited, "").map(|names| {
            remaining(format!("The hosts that have used the revoked invitations: {names}. Lock those that you do not know."), &[])
        }));
    }

    /// A machine that has joined twice has two records, and its disk may still have the keys of both.
    fn add_other_joins(&self, agent: &Agent, effect: &mut api::Effect) {
        let directory = self.directory;
        let others = alias_of(directory, self.sight, &agent.path)
            .into_iter()
            .flat_map(|name| directory.entries_named(name))
            .filter(|entry| !entry.downstream)
            .filter_map(|entry| directory.agent(&entry.parent_path))
            // `add_origin_of` names those with the same origin.
            .filter(|other| other.origin.is_none() || other.origin != agent.origin)
            .filter(|other| {
                other.path != agent.path
                    && !other.is_banned()
                    && self.sight.has_agent(directory, other)
            })
            .map(|other| host_name(directory, self.sight, &other.path));
        effect.remaining.extend(list(others).map(|names| {
            remaining(
                format!("Other hosts with the same name or group: {names}. If this machine has joined before, its disk may have that key too; lock each one that is not another running machine."),
                &[],
            )
        }));
    }

    /// The stolen disk may have had the token of any enrolment, not only of the one with which it joined.
    fn add_fellow_servers(&self, agent: &Agent, effect: &mut api::Effect) {
        let directory = self.directory;
        let paths: BTreeSet<_> = directory
            .direct_entries(agent)
            .filter(|entry| entry.downstream)
            .map(|entry| &entry.spiffe_path)
            .collect();
        for path in paths {
            let names = downstream_keys::servers(directory, path)
                .filter(|other| other.path != agent.path && self.sight.has_agent(directory, other))
                .map(|other| host_name(directory, self.sight, &other.path));
            effect.remaining.extend(list(names).map(|names| {
                let id = directory.spiffe_id(path);
                remaining(
                    format!("The other servers of {id}: {names}. The thief may be among them, and would get the next CA; lock those that are not members of that cluster."),
                    &[],
                )
            }));
        }
    }

    fn add_origin_of(&self, agent: &Agent, effect: &mut api::Effect) {
        let owner = if self.sight.is_whole() {
            LockOwner::Platform
        } else {
            LockOwner::Department
        };
        let closed = self.directory.origins_closed_by(agent, owner);
        let is_group = |origin: &&Origin| {
            origin.kind() == OriginKind::HostName
                && self.directory.name_holders(&origin.id).is_group()
        };
        add_hit(
            effect,
            "origins",
            closed
                .iter()
                .filter(|origin| !is_group(origin))
                .map(Origin::describe),
        );
        let mut open = Vec::from_iter(outside_credential(agent));
        if let Some(origin) = agent.origin.as_deref() {
            let name = origin.describe();
            if !closed.contains(origin) {
                open.push(format!("The {name}, by which this host joined. It is not your department's; ask a responder of the whole cluster to lock the host too."));
            }
            open.extend(
                self.hosts_of(&BTreeSet::from([origin.clone()]), &agent.path)
                    // `add_fellow_servers` names those of an enrolment.
                    .filter(|_| origin.kind() != OriginKind::Enrolment)
                    .map(|names| {
                        let advice = match origin.kind() {
                            OriginKind::PublicKey => {
                                "The thief has their key; lock each of them too"
                            }
                            _ => "The thief may be among them; lock those that you do not know",
                        };
                        format!("Other hosts that joined by the {name}: {names}. {advice}.")
                    }),
            );
        }
        effect
            .remaining
            .extend(open.into_iter().map(|what| remaining(what, &[])));
    }

    fn hosts_of(&self, origins: &BTreeSet<Origin>, except: &str) -> Option<String> {
        let directory = self.directory;
        let others = directory
            .agents_after(0)
            .filter(|agent| {
                agent
                    .origin
                    .as_deref()
                    .is_some_and(|origin| origins.contains(origin))
            })
            .filter(|agent| {
                agent.path != except && !agent.is_banned() && self.sight.has_agent(directory, agent)
            });
        list(others.map(|agent| host_name(directory, self.sight, &agent.path)))
    }
}

/// The credential with which the machine could join under another name, and which the lock does not withdraw.
fn outside_credential(agent: &Agent) -> Option<String> {
    let advice = match agent.attestation_type.as_str() {
        Agent::JOIN_TOKEN => {
            return agent.origin.is_none().then(|| {
                "Any invitation or enrolment file on this host; none is recorded for it. `chancery invite list` shows the open ones.".to_owned()
            });
        }
        "x509pop" | "sshpop" | "tpm_devid" if agent.origin.is_none() => {
            "Its key is not recorded, so it can join with another certificate. Withdraw it at its CA, and watch `chancery host list`"
        }
        "x509pop" | "sshpop" | "tpm_devid" => {
            "Withdraw it at its CA, so that the host gets no certificate for another key"
        }
        "k8s_psat" => {
            "Delete the node in Kubernetes, and withdraw its kubelet's credentials and bootstrap token"
        }
        "aws_iid" | "gcp_iit" | "azure_imds" | "azure_msi" => {
            "Stop the instance, and withdraw its cloud credentials, which may start other instances"
        }
        "http_challenge" => "Remove the host's DNS names",
        _ => "Withdraw it at its issuer, or the host may join under another name",
    };
    Some(format!(
        "The host's credential for {}. {advice}.",
        agent.attestation_type
    ))
}
