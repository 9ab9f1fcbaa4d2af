//! Finds a department's entries that lack a selector which a parent above them requires.

use std::collections::{BTreeMap, BTreeSet};

use chancery_raft_store::Directory;
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Department, Entry};

/// Entries share the way up, which can be long: a chain of entries, or the hosts of a group.
pub(crate) struct SelectorSearch<'a> {
    directory: &'a Directory,
    department: &'a Department,
    /// Paths above the department's entries, one for each list of required selectors.
    parents: Vec<String>,
    /// By whether an entry has the selector of each of `parents`, the paths below which it needs no other.
    satisfied: BTreeMap<Vec<bool>, BTreeSet<&'a str>>,
    /// Paths whose entries were read.
    #[cfg(test)]
    steps: usize,
}

impl<'a> SelectorSearch<'a> {
    /// The department may differ from the stored one.
    pub(crate) fn new(directory: &'a Directory, department: &'a Department) -> Self {
        let above = directory.above_all(directory.entries_of_department(department).cloned());
        let paths = above.paths.into_iter();
        let parents =
            BTreeMap::from_iter(paths.map(|path| (department.required_below(&path), path)));
        Self {
            directory,
            department,
            parents: parents.into_values().collect(),
            satisfied: BTreeMap::new(),
            #[cfg(test)]
            steps: 0,
        }
    }

    /// `entry` is one of the department's.
    pub(crate) fn lacks_selector(&mut self, entry: &'a Entry) -> bool {
        let (directory, department) = (self.directory, self.department);
        let has_selector = |parent: &str| department.check_selectors(parent, entry).is_ok();
        let selectors = self.parents.iter().map(|parent| has_selector(parent));
        let satisfied = self.satisfied.entry(selectors.collect()).or_default();
        let (mut seen, mut todo) = (BTreeSet::new(), vec![entry.parent_path.as_str()]);
        while let Some(path) = todo.pop() {
            if path == SERVER_PATH || satisfied.contains(path) || !seen.insert(path) {
                continue;
            }
            if !has_selector(path) {
                return true;
            }
            #[cfg(test)]
            {
                self.steps += 1;
            }
            let above = directory.entries_named(path);
            todo.extend(above.map(|above| above.parent_path.as_str()));
        }
        satisfied.extend(seen);
        false
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::Selector;
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    #[test]
    fn lacks_selector_for_all_of_a_chain_reads_it_once() {
        let mut department = Department {
            name: "pay".into(),
            prefix: "/pay".into(),
            ..Department::default()
        };
        department.limits.allowed_parents = vec!["/hosts".into()];
        let policy = department.limits.policy.get_or_insert_default();
        policy.required_selectors = vec!["unix:pay".into()];
        let mut directory = Directory::default();
        for sequence in 1..=1_000_u64 {
            let selector = Selector {
                kind: "unix".into(),
                value: if sequence == 900 { "other" } else { "pay" }.into(),
            };
            let parent = match sequence {
                1 => "/hosts".to_owned(),
                _ => format!("/pay/{}", sequence - 1),
            };
            let entry = Entry {
                id: sequence.to_string().into(),
                sequence,
                parent_path: parent.into(),
                spiffe_path: format!("/pay/{sequence}").into(),
                selectors: vec![selector].into(),
                ..Entry::default()
            };
            let key = Table::Entries.key(entry.id.as_bytes());
            let row = entry.encode_to_vec();
            directory.absorb_row(&key, Some(&row)).unwrap();
        }
        let mut search = SelectorSearch::new(&directory, &department);
        let entries = directory.entries_after(0);
        let lacking = entries.filter(|entry| search.lacks_selector(entry));
        assert!(lacking.map(|entry| entry.sequence).eq([900]));
        assert!(search.steps <= 2_000, "{}", search.steps);
    }
}
