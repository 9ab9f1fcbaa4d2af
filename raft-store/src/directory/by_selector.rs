//! Finds the agents that have given selectors or belong to a department, without reading the others.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use super::Directory;
use crate::model::{Agent, Department, Selector};

/// The hash of a selector with the sequence of each agent that has it. Selectors may share a hash. The name of an
/// agent's department counts as a selector.
#[derive(Debug, Default)]
pub(super) struct BySelector(BTreeSet<(u64, u64)>);

impl Directory {
    /// The agents that have all these selectors, also banned ones, in insertion order.
    pub fn agents_having<'a>(&'a self, selectors: &[Selector]) -> Vec<&'a Arc<Agent>> {
        let Some(rarest) = self.agent_selectors.rarest(selectors) else {
            return self.agents_after(0).collect();
        };
        self.agent_selectors
            .of(rarest)
            .filter_map(|sequence| self.agent_by_sequence(sequence))
            .filter(|agent| selectors.iter().all(|s| agent.selectors.contains(s)))
            .collect()
    }

    /// The agents that have joined a department, that it claims, or whose path it has or may use as a parent. The list
    /// may have some others, and an agent several times.
    pub fn agents_near(&self, department: &Department) -> Vec<&Arc<Agent>> {
        let joined = self.agent_selectors.of(&department.name);
        let mut agents = Vec::from_iter(joined.filter_map(|at| self.agent_by_sequence(at)));
        let mut prefixes = Vec::from_iter(&department.limits.allowed_parents);
        prefixes.extend((!department.is_isolated()).then_some(&department.prefix));
        for claim in &department.policy().agents {
            if claim.starts_with('/') {
                prefixes.push(claim);
            } else if let Some((kind, value)) = claim.split_once(':') {
                let (kind, value) = (kind.into(), value.into());
                agents.extend(self.agents_having(&[Selector { kind, value }]));
            }
        }
        for prefix in prefixes.into_iter().map(String::as_str) {
            let from = self.agents.range::<str, _>((Included(prefix), Unbounded));
            let within = from.take_while(|(path, _)| path.starts_with(prefix));
            agents.extend(within.map(|(_, agent)| agent));
        }
        agents
    }
}

impl BySelector {
    pub(super) fn replace(&mut self, old: Option<&Agent>, new: Option<&Agent>) {
        for key in old.into_iter().flat_map(keys) {
            self.0.remove(&key);
        }
        self.0.extend(new.into_iter().flat_map(keys));
    }

    /// The selector with the fewest agents. It reads no more agents of the other selectors than that one has.
    fn rarest<'s>(&self, selectors: &'s [Selector]) -> Option<&'s Selector> {
        if selectors.len() < 2 {
            return selectors.first();
        }
        let mut lists = Vec::from_iter(selectors.iter().map(|selector| self.of(selector)));
        loop {
            if let Some(ended) = lists.iter_mut().position(|list| list.next().is_none()) {
                return selectors.get(ended);
            }
        }
    }

    fn of(&self, selector: &impl Hash) -> impl Iterator<Item = u64> {
        let hash = hash(selector);
        self.0
            .range((hash, 0)..=(hash, u64::MAX))
            .map(|(_, sequence)| *sequence)
    }
}

fn keys(agent: &Agent) -> impl Iterator<Item = (u64, u64)> {
    let department = (!agent.department.is_empty()).then(|| hash(&agent.department));
    let hashes = agent.selectors.iter().map(hash).chain(department);
    hashes.map(|hash| (hash, agent.sequence))
}

fn hash(selector: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    selector.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::view::Table;

    fn selectors(values: &[&str]) -> Vec<Selector> {
        let selector = |value: &&str| Selector {
            kind: "k".into(),
            value: (*value).into(),
        };
        values.iter().map(selector).collect()
    }

    fn set(directory: &mut Directory, sequence: u64, values: Option<&[&str]>) {
        let path = format!("/{sequence}");
        let key = Table::Agents.key(path.as_bytes());
        let row = values.map(|values| {
            let agent = Agent {
                path,
                sequence,
                selectors: selectors(values),
                ..Agent::default()
            };
            agent.encode_to_vec()
        });
        directory.absorb_row(&key, row.as_deref()).unwrap();
    }

    fn having(directory: &Directory, values: &[&str]) -> Vec<u64> {
        let agents = directory.agents_having(&selectors(values));
        agents.iter().map(|agent| agent.sequence).collect()
    }

    #[test]
    fn agents_having_follows_changes_and_removals() {
        let mut directory = Directory::default();
        set(&mut directory, 2, Some(&["a", "b"]));
        set(&mut directory, 1, Some(&["a", "c"]));
        set(&mut directory, 3, Some(&["b", "c"]));
        assert_eq!(having(&directory, &["a"]), [1, 2]);
        assert_eq!(having(&directory, &["a", "b"]), [2]);
        assert_eq!(having(&directory, &[]), [1, 2, 3]);
        set(&mut directory, 1, Some(&["a", "b"]));
        set(&mut directory, 2, None);
        assert_eq!(having(&directory, &["a", "b"]), [1]);
        assert_eq!(having(&directory, &["c"]), [3]);
        assert_eq!(directory.agent_selectors.0.len(), 4);
    }

    #[test]
    fn agents_near_in_a_large_fleet_reads_only_those_of_the_department() {
        let mut directory = Directory::default();
        for sequence in 100..1_000 {
            let node = sequence.to_string();
            set(&mut directory, sequence, Some(&[&node]));
        }
        let joined = Agent {
            sequence: 1,
            department: "pay".into(),
            ..Agent::default()
        };
        let (key, row) = (Table::Agents.key(b"/1"), joined.encode_to_vec());
        directory.absorb_row(&key, Some(&row)).unwrap();
        let mut department = Department {
            name: "pay".into(),
            prefix: "/200".into(),
            ..Department::default()
        };
        department.limits.allowed_parents = vec!["/300".into()];
        let policy = department.limits.policy.get_or_insert_default();
        policy.agents = vec!["/400".into(), "k:500".into()];
        let near = directory.agents_near(&department).into_iter();
        let near = BTreeSet::from_iter(near.map(|agent| agent.sequence));
        assert_eq!(near, BTreeSet::from([1, 200, 300, 400, 500]));
    }

    #[test]
    fn rarest_in_a_large_fleet_leaves_one_agent_to_read() {
        let mut directory = Directory::default();
        for sequence in 1..=1_000 {
            let node = sequence.to_string();
            set(&mut directory, sequence, Some(&["cluster", &node]));
        }
        let (index, wanted) = (&directory.agent_selectors, selectors(&["cluster", "500"]));
        assert_eq!(index.of(index.rarest(&wanted).unwrap()).count(), 1);
    }
}
