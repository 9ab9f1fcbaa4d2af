//! Names of holders for people. The SPIFFE ID of an agent that attested with a join token is only
//! that token.

use std::collections::BTreeMap;

use chancery_raft_store::Directory;
use chancery_raft_store::model::Agent;

/// Entries of an agent that are searched for its alias, which is created before the agent exists.
const ALIAS_SEARCHED_MAX: usize = 16;

/// Finds the names of holders in one state.
pub(super) struct HolderNames<'a> {
    directory: &'a Directory,
    /// Downstream clusters, and the agents through which their nodes get SVIDs, by path.
    downstream: BTreeMap<String, String>,
}

impl<'a> HolderNames<'a> {
    pub(super) fn new(directory: &'a Directory) -> Self {
        let mut downstream = BTreeMap::new();
        for child in directory.children() {
            let name = match directory.departments().of_server(&child.path) {
                Some(department) => format!("department {}", department.name),
                None if child.name.is_empty() => spiffe_id(directory, &child.path),
                None => format!("cluster {}", child.name),
            };
            let entries = directory.entries_named(&child.path);
            for entry in entries.filter(|entry| entry.downstream) {
                for path in directory.above(entry).paths {
                    downstream.insert(path, format!("a node of {name}"));
                }
            }
            downstream.insert(child.path.clone(), name);
        }
        Self {
            directory,
            downstream,
        }
    }

    /// The name of the holder with this path: its downstream cluster, the `-spiffeID` of its join
    /// token, or its own SPIFFE ID.
    pub(super) fn of(&self, path: &str) -> String {
        if let Some(name) = self.downstream.get(path) {
            return name.clone();
        }
        spiffe_id(self.directory, self.alias(path).unwrap_or(path))
    }

    fn alias(&self, path: &str) -> Option<&'a str> {
        if !path.starts_with(Agent::JOIN_TOKEN_PATH) {
            return None;
        }
        let trust_domain = &self.directory.cluster().trust_domain;
        let entries = self.directory.entries_of_parent_after(path, 0);
        let mut entries = entries.take(ALIAS_SEARCHED_MAX);
        let alias = entries.find(|entry| entry.is_join_token_alias(trust_domain))?;
        Some(&alias.spiffe_path)
    }
}

fn spiffe_id(directory: &Directory, path: &str) -> String {
    format!("spiffe://{}{path}", directory.cluster().trust_domain)
}
