//! The names and identities of hosts, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::departments::Counts;
use super::{Directory, SERVER_PATH, text, value_of};
use crate::model::{Agent, FormerEntry, NameHolders, Origin, OriginKind};
use crate::store::StoreError;
use crate::view::{Table, parent_key};

#[derive(Debug, Default)]
pub(super) struct Hosts {
    /// Paths of the confirmed groups.
    groups: BTreeSet<String>,
    /// By row key.
    former_entries: BTreeMap<Vec<u8>, FormerEntry>,
    pub(super) automatic_entries: usize,
    /// Number of agents that are servers of downstream clusters.
    pub(super) servers: usize,
    /// Number of the other agents, by the version that they have reported.
    pub(super) versions: Counts,
    /// Sequences of the agents that are silent, and neither banned nor locked.
    pub(super) silent: BTreeSet<u64>,
}

impl Hosts {
    /// Takes over a row of one of the two tables; `None` removes it.
    pub(super) fn absorb(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        if table == Table::HostGroups {
            match value {
                Some(_) => self.groups.insert(text(table, key)?),
                None => self.groups.remove(&text(table, key)?),
            };
        } else {
            match value_of(table, value)? {
                Some(former) => self.former_entries.insert(key.to_vec(), former),
                None => self.former_entries.remove(key),
            };
        }
        Ok(())
    }
}

impl Directory {
    /// Number of agents, without the servers of downstream clusters.
    pub fn host_count(&self) -> usize {
        self.agent_count() - self.hosts.servers
    }

    /// Each version that the agents of hosts have reported, with their number.
    pub fn host_versions(&self) -> impl Iterator<Item = (&str, usize)> {
        self.hosts.versions.all()
    }

    /// Sequences of the hosts that are recorded as silent, without banned and locked ones.
    pub fn silent_hosts(&self) -> &BTreeSet<u64> {
        &self.hosts.silent
    }

    /// Number of entries, without the [automatic](crate::model::Entry::is_automatic) ones.
    pub fn written_entry_count(&self) -> usize {
        self.entry_count() - self.hosts.automatic_entries
    }

    /// Whether somebody has asked for a group with this name.
    pub fn is_confirmed_group(&self, path: &str) -> bool {
        self.hosts.groups.contains(path)
    }

    /// The hosts with this name, oldest first.
    pub fn hosts_named<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Arc<Agent>> {
        self.entries_named(path)
            .filter(|alias| alias.is_automatic())
            .filter_map(|alias| self.agent(&alias.parent_path))
    }

    /// Who has this name.
    pub fn name_holders(&self, path: &str) -> NameHolders {
        let is_confirmed_group = self.is_confirmed_group(path);
        let hosts = self
            .hosts_named(path)
            .take(if is_confirmed_group { 0 } else { 2 });
        NameHolders {
            is_confirmed_group,
            hosts: hosts.map(|agent| Agent::clone(agent)).collect(),
            closures: self
                .closures_of(&Origin::new(OriginKind::HostName, path))
                .cloned()
                .collect(),
        }
    }

    /// The former entries, with the keys of their rows.
    pub fn former_entries(&self) -> impl Iterator<Item = (&Vec<u8>, &FormerEntry)> {
        self.hosts.former_entries.iter()
    }

    /// The paths of all SPIFFE IDs whose SVIDs this agent may hold, by present or by former entries.
    pub fn held_paths<'a>(&'a self, agent: &'a Agent) -> BTreeSet<&'a str> {
        let below = |parent: &str| {
            let prefix = parent_key(parent, None);
            let former = self.hosts.former_entries.range(prefix.clone()..);
            let former = former
                .take_while(move |(key, _)| key.starts_with(&prefix))
                .map(|(_, entry)| (entry.spiffe_path.as_str(), entry.selectors.as_slice()));
            let present = self.entries.children.from(parent.as_bytes(), 0);
            present
                .map(|entry| (entry.spiffe_path.as_str(), entry.selectors.as_slice()))
                .chain(former)
        };
        let aliases = below(SERVER_PATH)
            .filter(|(_, selectors)| selectors.iter().all(|s| agent.selectors.contains(s)))
            .map(|(path, _)| path);
        let mut todo = Vec::from_iter(aliases.chain([agent.path.as_str()]));
        let mut held = BTreeSet::new();
        while let Some(parent) = todo.pop() {
            if parent != SERVER_PATH {
                todo.extend(
                    below(parent)
                        .map(|(path, _)| path)
                        .filter(|path| held.insert(*path)),
                );
            }
        }
        held
    }
}
