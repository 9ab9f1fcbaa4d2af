//! The entries that depend on a host. Only a caller with rights for all of them may take the host away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Agent, Entry, Right, Rights};
use tonic::Status;

/// Checks that the caller has `right` for each entry that [only these hosts use](used_only_by).
///
/// # Errors
/// One of them is outside the caller's departments.
pub fn check(
    directory: &Directory,
    (rights, right): (&Rights, Right),
    agents: &[&Arc<Agent>],
    name: Option<&str>,
) -> Result<(), Status> {
    let departments = directory.departments();
    let is_allowed = |entry: &&Arc<Entry>| {
        let owner = departments.of_path(&entry.spiffe_path).map(|d| &d.name);
        let owner = owner.or_else(|| departments.own().map(|own| &own.name));
        entry.is_automatic() || owner.is_some_and(|owner| rights.within(right, owner))
    };
    if rights.everywhere(Right::Administer)
        || used_only_by(directory, agents, name).iter().all(is_allowed)
    {
        return Ok(());
    }
    Err(Status::permission_denied(
        "entries outside your departments depend on this host; ask an administrator of the cluster",
    ))
}

/// The entries that no other host receives, or could receive by a name that stays.
pub fn used_only_by<'a>(
    directory: &'a Directory,
    agents: &[&'a Arc<Agent>],
    name: Option<&'a str>,
) -> Vec<&'a Arc<Entry>> {
    // Another entry may give the same ID to other hosts, which then receive the entries below it too.
    let name = name.filter(|name| {
        directory
            .entries_named(name)
            .all(|entry| entry.is_automatic())
    });
    let mut todo = Vec::from_iter(agents.iter().map(|agent| agent.path.as_str()).chain(name));
    let mut gone = BTreeSet::from_iter(todo.iter().copied());
    // By SPIFFE path, how many entries still issue it.
    let (mut left, mut entries) = (BTreeMap::new(), Vec::new());
    while let Some(parent) = todo.pop() {
        for entry in directory.entries_of_parent_after(parent, 0) {
            entries.push(entry);
            let path = entry.spiffe_path.as_str();
            let count = left
                .entry(path)
                .or_insert_with(|| directory.entries_named(path).count());
            *count -= 1;
            if *count == 0 && !directory.is_confirmed_group(path) && gone.insert(path) {
                todo.push(path);
            }
        }
    }
    entries
}
