//! Finds the agents that are authorized for entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Directory, SERVER_PATH};
use crate::model::{Agent, Entry, Selector};

/// The agents that are authorized for one of some entries.
#[derive(Debug, Default)]
pub struct EntryOwners {
    /// Agent paths.
    paths: BTreeSet<String>,
    /// Selectors of node aliases, by the first one. An agent that has all selectors of one is included.
    aliases: BTreeMap<Selector, BTreeSet<Vec<Selector>>>,
}

impl EntryOwners {
    /// The entries may be deleted already, or not created yet.
    pub fn of(directory: &Directory, entries: impl Iterator<Item = Arc<Entry>>) -> Self {
        let mut owners = Self::default();
        let mut parents = BTreeSet::new();
        for entry in entries {
            // Entries with the same parent have the same owners.
            let is_alias = entry.parent_path == SERVER_PATH;
            if !is_alias && !parents.insert(entry.parent_path.to_string()) {
                continue;
            }
            let above = directory.above(&entry);
            owners.paths.extend(above.paths);
            for alias in above.aliases {
                if let Some(first) = alias.selectors.first() {
                    let same = owners.aliases.entry(first.clone()).or_default();
                    same.insert(alias.selectors.to_vec());
                }
            }
        }
        owners
    }

    /// Whether the agent with this path is one of them.
    pub fn include(&self, directory: &Directory, agent_path: &str) -> bool {
        self.paths.contains(agent_path)
            || !self.aliases.is_empty()
                && directory
                    .agent(agent_path)
                    .is_some_and(|agent| self.has_alias(agent))
    }

    /// Their paths, among those of other parents. `None` with a node alias, which any agent may have.
    pub fn paths(&self) -> Option<&BTreeSet<String>> {
        self.aliases.is_empty().then_some(&self.paths)
    }

    /// Those that have attested. With a node alias, it reads all agents.
    pub fn agents<'a>(&self, directory: &'a Directory) -> Vec<&'a Arc<Agent>> {
        if self.aliases.is_empty() {
            let paths = self.paths.iter();
            return paths.filter_map(|path| directory.agent(path)).collect();
        }
        let all = directory.agents_after(0);
        all.filter(|agent| self.paths.contains(&agent.path) || self.has_alias(agent))
            .collect()
    }

    fn has_alias(&self, agent: &Agent) -> bool {
        let held = &agent.selectors;
        let mut aliases = held.iter().filter_map(|s| self.aliases.get(s)).flatten();
        aliases.any(|selectors| selectors.iter().all(|selector| held.contains(selector)))
    }
}
