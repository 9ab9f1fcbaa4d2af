//! The search that `apply` uses until all members are upgraded.
//!
//! It walks all the way up for each entry. Members of the previous release count each of those steps as work, and all
//! members must refuse the same entries for too much work.

use std::collections::BTreeSet;

use super::{Hosts, ReachSearch, WORK_MAX, add_shared, foreign_host, too_much_work};
use crate::command::Breach;
use crate::model::{Department, Entry};

impl ReachSearch {
    /// As [`Self::shared_above`], for an entry that is about to be written or deleted. One search must not use both.
    pub(crate) fn shared_above_as_before<H: Hosts>(
        &mut self,
        hosts: &H,
        department: &Department,
        entry: &Entry,
    ) -> Result<Result<Vec<String>, Breach>, H::Error> {
        let mut shared = Vec::new();
        add_shared(&mut shared, department, &entry.parent_path);
        let mut seen = BTreeSet::new();
        let mut todo = vec![entry.parent_path.to_string()];
        while let Some(path) = todo.pop() {
            if !department.contains(&path) || !seen.insert(path.clone()) {
                continue;
            }
            if self.work > WORK_MAX {
                return Ok(Err(too_much_work(department, entry)));
            }
            let parents = self.parents(hosts, department, &path)?;
            if parents.direct.foreign.is_some() {
                return Ok(Err(foreign_host(department, entry, &path)));
            }
            for parent in &parents.direct.shared {
                add_shared(&mut shared, department, parent);
            }
            let count = parents.inner.len();
            todo.extend(parents.inner.iter().cloned());
            self.work += 1 + count;
        }
        self.known.remove(entry.spiffe_path.as_str());
        Ok(Ok(shared))
    }
}
