//! Removes a host or a department with all that belongs to it.
//!
//! It writes the ordinary commands, so `apply` checks the caller's rights for each object, and each has its audit
//! event. Agents go last, so that a repeat finds what an interrupted call has left.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::host::v1 as api;
use chancery_cluster::state_handle::{StateHandle, breach_status};
use chancery_common_services::status;
use chancery_department::sight::Sight;
use chancery_inspect::host_names::host_name;
use chancery_raft_store::command::{AgentPath, DeleteEntries, DeleteSwarm, RevokeInvitation};
use chancery_raft_store::directory::Pending;
use chancery_raft_store::model::{Agent, Entry, Invitation};
use chancery_raft_store::{Actor, Command, Directory, Refusal};
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::Status;

/// Most names of one kind in a response.
const NAMED_MAX: usize = 1_000;
const ENTRIES_AT_ONCE: usize = 500;
const WRITES_AT_ONCE: usize = 32;

/// The objects to remove.
#[derive(Default)]
pub(crate) struct Removal {
    invitations: Vec<Vec<u8>>,
    swarms: Vec<String>,
    entry_ids: Vec<String>,
    agent_paths: Vec<String>,
    /// What the caller is shown.
    pub(crate) report: api::Removal,
}

impl Removal {
    /// Adds a kind of objects to the report.
    pub(crate) fn list(&mut self, kind: &str, mut names: impl Iterator<Item = String>) {
        let first = Vec::from_iter(names.by_ref().take(NAMED_MAX));
        if !first.is_empty() {
            self.report.removed.push(api::Removed {
                kind: kind.to_owned(),
                count: (first.len() + names.count()) as u64,
                names: first,
            });
        }
    }

    pub(crate) fn add_hosts(
        &mut self,
        directory: &Directory,
        sight: &Sight,
        agents: &[&Arc<Agent>],
    ) {
        self.list(
            "hosts",
            agents
                .iter()
                .map(|agent| host_name(directory, sight, &agent.path)),
        );
        self.agent_paths
            .extend(agents.iter().map(|agent| agent.path.clone()));
    }

    pub(crate) fn add_invitations(
        &mut self,
        directory: &Directory,
        now: i64,
        is_meant: impl Fn(&Pending<'_>) -> bool,
    ) {
        let found = directory.pending(&[], usize::MAX, is_meant);
        let open = found
            .iter()
            .filter(|one| one.uses_left > 0 && now <= one.expires_at);
        self.list(
            "invitations",
            open.map(|one| format!("{} ({})", Invitation::id_of(one.sha256), one.kind)),
        );
        self.invitations
            .extend(found.iter().map(|one| one.sha256.to_vec()));
    }

    /// The aliases of the agents that were added go with these.
    pub(crate) fn add_entries<'a>(
        &mut self,
        directory: &Directory,
        entries: impl Iterator<Item = &'a Arc<Entry>>,
    ) {
        let agents = BTreeSet::from_iter(self.agent_paths.iter().map(String::as_str));
        let entries = Vec::from_iter(
            entries.filter(|e| !(e.is_automatic() && agents.contains(e.parent_path.as_str()))),
        );
        let written = entries.iter().filter(|entry| !entry.is_automatic());
        self.list(
            "entries",
            written
                .map(|entry| format!("{} ({})", directory.spiffe_id(&entry.spiffe_path), entry.id)),
        );
        self.entry_ids
            .extend(entries.iter().map(|entry| entry.id.to_string()));
    }

    pub(crate) fn add_swarms(&mut self, names: Vec<String>) {
        self.list("swarms", names.iter().cloned());
        self.swarms = names;
    }

    /// Objects that are gone already count as removed.
    pub(crate) async fn carry_out(&self, state: &StateHandle, actor: &Actor) -> Result<(), Status> {
        let invitations = self.invitations.iter().map(|sha256| {
            Command::RevokeInvitation(RevokeInvitation {
                sha256: sha256.clone(),
            })
        });
        let swarms = self
            .swarms
            .iter()
            .map(|name| Command::DeleteSwarm(DeleteSwarm { name: name.clone() }));
        let entries = self
            .entry_ids
            .chunks(ENTRIES_AT_ONCE)
            .map(|ids| Command::DeleteEntries(DeleteEntries { ids: ids.to_vec() }));
        let agents = self
            .agent_paths
            .iter()
            .map(|path| Command::DeleteAgent(AgentPath { path: path.clone() }));
        let steps: [Vec<_>; 4] = [
            invitations.collect(),
            swarms.collect(),
            entries.collect(),
            agents.collect(),
        ];
        for commands in steps {
            futures::stream::iter(commands)
                .map(Ok)
                .try_for_each_concurrent(WRITES_AT_ONCE, |command| write(state, actor, command))
                .await?;
        }
        for name in &self.swarms {
            chancery_audit::events::swarm_deleted(actor, name);
        }
        Ok(())
    }
}

/// Writes a command that removes something.
pub(crate) async fn write(
    state: &StateHandle,
    actor: &Actor,
    command: Command,
) -> Result<(), Status> {
    let outcome = state.write(actor, command).await?;
    if let Some(breach) = outcome
        .entries
        .iter()
        .find_map(|result| result.breach.as_ref())
    {
        return Err(breach_status(breach));
    }
    match outcome.refusal() {
        Refusal::None | Refusal::NotFound => Ok(()),
        refusal => Err(status::refused(refusal, "what is to be removed")),
    }
}
