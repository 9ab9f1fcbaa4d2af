//! Names of holders for people. The SPIFFE ID of an agent that attested with a join token is only
//! that token.

use std::collections::BTreeMap;

use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::directory::proxies;

use crate::host_names::host_name;

/// Finds the names of holders in one state.
pub struct HolderNames<'a> {
    directory: &'a Directory,
    /// Downstream clusters, and the agents through which their nodes get SVIDs, by path.
    downstream: BTreeMap<String, String>,
}

impl<'a> HolderNames<'a> {
    /// Looks up the downstream clusters.
    pub fn new(directory: &'a Directory) -> Self {
        let mut downstream = BTreeMap::new();
        for child in directory.children() {
            let name = match directory.departments().of_server(&child.path) {
                Some(department) => format!("department {}", department.name),
                None if child.name.is_empty() => directory.spiffe_id(&child.path),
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

    /// The first of the holders with these paths, and the number of the others.
    pub fn list(directory: &Directory, paths: &[&str]) -> String {
        let names = HolderNames::new(directory);
        crate::disruption::list_by(paths.iter(), |path| names.of(path)).unwrap_or_default()
    }

    /// The name of the holder with this path: its host name if that has a suffix, its downstream
    /// cluster, the `-spiffeID` of its join token, or its own SPIFFE ID.
    pub fn of(&self, path: &str) -> String {
        if let Some((cluster, _)) = proxies::parse_holder(path) {
            return format!("the Istio mesh of the Kubernetes cluster {cluster}");
        }
        let host = host_name(self.directory, &Sight::default(), path);
        match self.downstream.get(path) {
            _ if host.contains('@') => host,
            Some(cluster) => cluster.clone(),
            None => self.directory.spiffe_id(&format!("/{host}")),
        }
    }
}
