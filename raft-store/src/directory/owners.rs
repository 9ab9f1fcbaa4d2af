//! Finds the agents that are authorized for entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Directory;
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
        let above = directory.above_all(entries);
        let mut aliases = BTreeMap::<_, BTreeSet<_>>::new();
        for alias in above.aliases {
            if let Some(first) = alias.selectors.first() {
                let same = aliases.entry(first.clone()).or_default();
                same.insert(alias.selectors.to_vec());
            }
        }
        Self {
            paths: above.paths,
            aliases,
        }
    }

    /// Those that have attested.
    pub fn agents<'a>(&self, directory: &'a Directory) -> Vec<&'a Arc<Agent>> {
        let by_path = self.paths.iter().filter_map(|path| directory.agent(path));
        let mut agents = Vec::from_iter(by_path);
        for selectors in self.aliases.values().flatten() {
            agents.extend(directory.agents_having(selectors));
            // Aliases may overlap, so that listing the agents of each would cost more than reading all agents.
            if agents.len() > 2 * directory.agent_count() {
                let all = directory.agents_after(0);
                return all
                    .filter(|agent| self.paths.contains(&agent.path) || self.has_alias(agent))
                    .collect();
            }
        }
        if !self.aliases.is_empty() {
            agents.sort_by_key(|agent| agent.sequence);
            agents.dedup_by_key(|agent| agent.sequence);
        }
        agents
    }

    fn has_alias(&self, agent: &Agent) -> bool {
        let held = &agent.selectors;
        let mut aliases = held.iter().filter_map(|s| self.aliases.get(s)).flatten();
        aliases.any(|selectors| selectors.iter().all(|selector| held.contains(selector)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::SERVER_PATH;
    use super::super::authorization::tests::with_entries;

    #[test]
    fn above_all_of_a_chain_reaches_its_top_once() {
        let chain = (0..1_000).map(|n| (format!("/{n}"), format!("/{}", n + 1)));
        let directory = with_entries([(SERVER_PATH.into(), "/0".into())].into_iter().chain(chain));
        let above = directory.above_all(directory.entries_after(1).cloned());
        // Each walk that gets to the top adds the alias.
        assert_eq!((above.paths.len(), above.aliases.len()), (1_000, 1));
    }
}
