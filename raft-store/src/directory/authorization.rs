//! Decides whether one agent is authorized for given entries.
//!
//! Either direction of a search can be long: the name of a group has an entry for each of its hosts, and a host can
//! have thousands of entries. So the search goes up from the entry and down from the agent in turns, and ends as soon as
//! one of them has the answer. The way down is kept for the next entry.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::{Directory, SERVER_PATH};
use crate::model::{Entry, Selector};

/// The search of one agent. Use one for all entries of a call.
pub struct Authorization<'a> {
    directory: &'a Directory,
    agent_path: &'a str,
    /// Paths whose children the agent receives, as far as they are found. Empty until the search needs them.
    held: BTreeSet<&'a str>,
    /// The entries that the way down has yet to read.
    below: VecDeque<Box<dyn Iterator<Item = &'a Arc<Entry>> + 'a>>,
    /// Entries that the way up has read. The way down has read no more.
    #[cfg(test)]
    steps: usize,
}

impl Directory {
    /// Looks up single entries of the agent with this path.
    pub fn authorization<'a>(&'a self, agent_path: &'a str) -> Authorization<'a> {
        Authorization {
            directory: self,
            agent_path,
            held: BTreeSet::new(),
            below: VecDeque::new(),
            #[cfg(test)]
            steps: 0,
        }
    }
}

impl<'a> Authorization<'a> {
    /// The entry `id`, if the agent is authorized for it, and its SPIFFE ID is not locked.
    pub fn entry(&mut self, id: &str) -> Option<Arc<Entry>> {
        let directory = self.directory;
        let entry = directory
            .entry(id)
            .filter(|e| e.parent_path != SERVER_PATH && !directory.is_locked(&e.spiffe_path))?;
        // Most entries are direct children of their agent and need no search.
        (entry.parent_path == self.agent_path || self.holds(&entry.parent_path))
            .then(|| Arc::clone(entry))
    }

    pub(crate) fn directory(&self) -> &'a Directory {
        self.directory
    }

    pub(crate) fn agent_path(&self) -> &'a str {
        self.agent_path
    }

    /// Whether the agent receives the children of this path.
    fn holds(&mut self, wanted: &'a str) -> bool {
        let directory = self.directory;
        let agent = directory.agent(self.agent_path);
        let selectors = agent.map_or(&[][..], |agent| &agent.selectors);
        let mut seen = BTreeSet::from([wanted]);
        let mut todo = vec![wanted];
        while let Some(path) = todo.pop() {
            if path == self.agent_path || self.held.contains(path) {
                return true;
            }
            for entry in directory.entries_named(path) {
                #[cfg(test)]
                {
                    self.steps += 1;
                }
                let parent = entry.parent_path.as_str();
                if parent == SERVER_PATH {
                    if applies(entry, selectors) {
                        return true;
                    }
                } else if parent == self.agent_path {
                    return true;
                } else if seen.insert(parent) {
                    todo.push(parent);
                }
                if !self.step_down(selectors) {
                    return self.held.contains(wanted);
                }
                if self.held.contains(path) {
                    return true;
                }
            }
        }
        false
    }

    /// Reads one more entry below the agent. `false` if `held` is complete.
    fn step_down(&mut self, selectors: &'a [Selector]) -> bool {
        if self.held.is_empty() {
            self.hold(self.agent_path);
            let entries = &self.directory.entries;
            let aliases = selectors.iter().flat_map(move |one| entries.aliases(one));
            self.below.push_back(Box::new(aliases));
        }
        while let Some(entries) = self.below.front_mut() {
            let Some(entry) = entries.next() else {
                self.below.pop_front();
                continue;
            };
            if entry.parent_path != SERVER_PATH || applies(entry, selectors) {
                self.hold(&entry.spiffe_path);
            }
            return true;
        }
        false
    }

    fn hold(&mut self, path: &'a str) {
        // Node aliases are not issued to any agent.
        if self.held.insert(path) && path != SERVER_PATH {
            let children = self.directory.entries.children.from(path.as_bytes(), 0);
            self.below.push_back(Box::new(children));
        }
    }
}

/// Whether a node alias names the agent with these selectors.
fn applies(alias: &Entry, selectors: &[Selector]) -> bool {
    !alias.selectors.is_empty() && alias.selectors.iter().all(|s| selectors.contains(s))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests {
    use prost::Message as _;

    use super::*;
    use crate::view::Table;

    /// The entries have the IDs 1, 2 and so on. Each pair has a parent and a SPIFFE path.
    pub(in crate::directory) fn with_entries(
        entries: impl IntoIterator<Item = (String, String)>,
    ) -> Directory {
        let mut directory = Directory::default();
        for (sequence, (parent, path)) in (1_u64..).zip(entries) {
            let entry = Entry {
                id: sequence.to_string().as_str().into(),
                sequence,
                parent_path: parent.as_str().into(),
                spiffe_path: path.as_str().into(),
                ..Entry::default()
            };
            let key = Table::Entries.key(entry.id.as_bytes());
            let row = entry.encode_to_vec();
            directory.absorb_row(&key, Some(&row)).unwrap();
        }
        directory
    }

    #[test]
    fn entry_all_of_a_chain_reads_the_chain_once() {
        let directory = with_entries((0..1_000).map(|n| (format!("/{n}"), format!("/{}", n + 1))));
        for (agent, is_authorized) in [("/0", true), ("/other", false)] {
            let mut search = directory.authorization(agent);
            for id in (1..=1_000).rev() {
                assert_eq!(search.entry(&id.to_string()).is_some(), is_authorized);
            }
            assert!(search.steps <= 2_000, "{agent}: {}", search.steps);
        }
    }

    #[test]
    fn entry_of_a_large_group_does_not_read_its_hosts() {
        let hosts = (0..1_000).map(|n| (format!("/agent/{n}"), "/workers".to_owned()));
        let workload = ("/workers".to_owned(), "/web".to_owned());
        let directory = with_entries([workload].into_iter().chain(hosts));
        for (agent, is_authorized) in [("/agent/500", true), ("/agent/other", false)] {
            let mut search = directory.authorization(agent);
            assert_eq!(search.entry("1").is_some(), is_authorized);
            assert_eq!(search.steps, 1, "{agent}");
        }
    }

    #[test]
    fn entry_near_a_host_with_many_entries_does_not_read_them() {
        let others = (0..1_000).map(|n| ("/agent".to_owned(), format!("/other/{n}")));
        let own = [("/b", "/c"), ("/a", "/b"), ("/agent", "/a")].map(|(a, b)| (a.into(), b.into()));
        let directory = with_entries(others.chain(own));
        let mut search = directory.authorization("/agent");
        assert!(search.entry("1001").is_some());
        assert_eq!(search.steps, 2);
    }
}
