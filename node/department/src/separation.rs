//! Refuses the writes of administrators that would let one team reach another. `apply` confines the members of
//! departments.
//!
//! An object that has such a fault already can still be changed. A condition reports it.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_raft_store::Directory;
use chancery_raft_store::apply::token_of_parent;
use chancery_raft_store::model::{Agent, Department, Entry, Role};
use chancery_raft_store::standing::IdRights;

/// Entries that one message names.
const NAMED_MAX: usize = 3;
/// Entries below an ID that are searched for a privileged one. With more, the ID counts as privileged.
const DESCENDANTS_MAX: usize = 20_000;

/// Checks a department as it is to be.
///
/// # Errors
/// It would share further hosts without a required selector.
pub fn check_department(wanted: &Department, stored: Option<&Department>) -> Result<(), String> {
    let is_new = |parent: &&String| stored.is_none_or(|old| !old.is_unconfined_on(parent));
    match wanted.unconfined_parents().find(is_new) {
        Some(parent) => Err(format!(
            "department {} could give its identities to other teams' processes on the hosts of {parent}; name its \
             own processes with -requireSelector (required_selectors in a file), or allow all with -anyProcess \
             (any_process)",
            wanted.name
        )),
        None => Ok(()),
    }
}

/// Checks an entry as it is to be. `planned` are departments that change together with it.
///
/// # Errors
/// What the entry would give to a department, with the entries that it concerns.
pub fn check_entry(
    directory: &Directory,
    planned: &[Arc<Department>],
    wanted: &Entry,
    stored: Option<&Entry>,
) -> Result<(), String> {
    let (departments, path) = (directory.departments(), &wanted.spiffe_path);
    let stored = stored.filter(|old| old.spiffe_path == *path);
    let department = department_of(directory, planned, path);
    if stored.is_none() {
        let mut all = department.into_iter().chain(departments.own());
        all.try_for_each(|department| department.check_namespaces(path))
            .map_err(|breach| breach.to_string())?;
    }
    let gains_right =
        stored.is_none_or(|old| wanted.admin && !old.admin || wanted.downstream && !old.downstream);
    if gains_right && let Some(why) = shared_rights(directory, wanted) {
        return Err(format!(
            "{why}; delete those entries, or use an ID outside all departments"
        ));
    }
    let is_moved = stored.is_none_or(|old| old.parent_path != wanted.parent_path);
    let has_new_values = stored.is_some_and(|old| old.svid_values != wanted.svid_values);
    if is_moved || gains_right || has_new_values {
        check_parent(directory, wanted)?;
    }
    match department.filter(|_| is_moved) {
        Some(department) => check_entries_below(directory, department, wanted),
        None => Ok(()),
    }
}

/// Checks the prefix of a new swarm. `planned` are departments that change together with it.
///
/// # Errors
/// Its IDs would name another team's namespace.
pub fn check_swarm(
    directory: &Directory,
    planned: &[Arc<Department>],
    prefix: &str,
) -> Result<(), String> {
    department_of(directory, planned, prefix)
        .into_iter()
        .chain(directory.departments().own())
        .try_for_each(|department| department.check_namespaces_below(prefix))
        .map_err(|breach| breach.to_string())
}

/// The department of a path, as it is to be.
fn department_of<'a>(
    directory: &'a Directory,
    planned: &'a [Arc<Department>],
    path: &str,
) -> Option<&'a Arc<Department>> {
    let department = planned.iter().find(|department| department.contains(path));
    department.or_else(|| directory.departments().of_path(path))
}

/// Editors choose which machines have the IDs of their department, so those must not receive a privileged entry.
fn check_parent(directory: &Directory, entry: &Entry) -> Result<(), String> {
    let (departments, parent) = (directory.departments(), entry.parent_path.as_str());
    let agent = directory.agent(parent);
    let owner = match agent {
        Some(agent) => departments.get(&agent.department),
        None => departments.of_path(parent),
    };
    let Some(owner) = owner.or(departments.own()) else {
        return Ok(());
    };
    let mut children = directory.entries_of_parent_after(&entry.spiffe_path, 0);
    // Most entries end here. The two searches below can be long.
    if children.next().is_none() && !is_privileged(directory, owner, entry) {
        return Ok(());
    }
    let why = match agent {
        Some(agent) => editors_host(owner, agent),
        None => editors_holders(directory, owner, parent),
    };
    why.filter(|_| leads_to_privilege(directory, owner, entry))
        .map_or(Ok(()), Err)
}

/// Whether the entry's SVIDs give more than an editor of the department has.
fn is_privileged(directory: &Directory, owner: &Department, entry: &Entry) -> bool {
    let rights = IdRights::of(directory, &entry.spiffe_path);
    let is_above_editor = |role| matches!(role, Role::Responder | Role::Administrator);
    // In a department's own cluster, `apply` holds administrators to its prefix and limits too.
    let is_beyond_limits = !is_own(directory, owner)
        && (!owner.contains(&entry.spiffe_path)
            || owner.check_svid_values(&entry.svid_values).is_err());
    entry.admin
        || entry.downstream
        || is_beyond_limits
        || rights.flags_by(|other| other.id != entry.id).any()
        || rights.roles().0.iter().any(|b| is_above_editor(b.role()))
}

/// The same for the entry and all entries below it, which its hosts receive too.
fn leads_to_privilege(directory: &Directory, owner: &Department, entry: &Entry) -> bool {
    let (mut seen, mut todo, mut count) = (BTreeSet::new(), vec![entry], 0);
    while let Some(next) = todo.pop() {
        count += 1;
        if count > DESCENDANTS_MAX || is_privileged(directory, owner, next) {
            return true;
        }
        if seen.insert(next.spiffe_path.as_str()) {
            let children = directory.entries_of_parent_after(&next.spiffe_path, 0);
            todo.extend(children.take(DESCENDANTS_MAX).map(|child| &**child));
        }
    }
    false
}

fn is_own(directory: &Directory, department: &Department) -> bool {
    let own = directory.departments().own();
    own.is_some_and(|own| std::ptr::eq(&**own, department))
}

/// Why an agent of the department may be an editor's machine.
fn editors_host(owner: &Department, agent: &Agent) -> Option<String> {
    let is_unknown = agent.attestation_type == Agent::JOIN_TOKEN
        && agent.name_from_administrator.is_none()
        && !agent.is_server();
    is_unknown.then(|| {
        format!(
            "an editor of department {} may have invited the parent's host, which would receive this entry too; use a host that \
             an administrator of the cluster has invited",
            owner.name
        )
    })
}

/// Why a machine of an editor's choice may have this ID.
fn editors_holders(directory: &Directory, owner: &Department, path: &str) -> Option<String> {
    if let Some(creator) = token_holder(directory, path) {
        return Some(format!(
            "{creator} has created an unused join token for {path}, so any host with that token would receive this entry \
             too; find the token with `chancery invite list`, and revoke it"
        ));
    }
    let named = || directory.entries_named(path).map(|other| &**other);
    let workloads = named().filter(|other| !other.names_hosts() && other.parent_path != path);
    if let Some(ids) = ids(workloads) {
        return Some(format!(
            "these entries of department {} have the ID {path}, so their hosts would receive this entry too: {ids}; delete them, or \
             choose another parent",
            owner.name
        ));
    }
    let is_named_by_editor = |agent: &Agent| {
        let is_within_reach = is_own(directory, owner)
            || directory.owner_of(agent) == owner.name
            || owner.shares(&agent.path);
        is_within_reach && agent.name_from_administrator.as_deref() != Some(path)
    };
    let mut hosts = named().filter_map(|alias| directory.agent(&alias.parent_path));
    hosts.any(|agent| is_named_by_editor(agent)).then(|| {
        format!(
            "an editor of department {} may have chosen a host that has the name {path}, and it would receive this entry too; \
             check it with `chancery host show`, or invite the host yourself with `chancery invite host NAME -replaces`",
            owner.name
        )
    })
}

/// A caller with roles who can still give this name to a host of their choice.
fn token_holder<'a>(directory: &'a Directory, name: &'a str) -> Option<&'a str> {
    directory.entries_named(name).find_map(|alias| {
        let token = directory.join_token(&token_of_parent(&alias.parent_path)?)?;
        let creator = token.creator.as_deref()?;
        creator.principal.is_some().then_some(creator.id.as_str())
    })
}

/// Which other entries get the rights of this one, if they may be those of a department's editors.
pub(crate) fn shared_rights(directory: &Directory, entry: &Entry) -> Option<String> {
    let flag = [(entry.admin, "admin"), (entry.downstream, "downstream")]
        .into_iter()
        .find(|(is_set, _)| *is_set)?
        .1;
    let (departments, path) = (directory.departments(), &entry.spiffe_path);
    let department = departments.of_path(path).or(departments.own())?;
    let others = directory
        .entries_named(path)
        .filter(|other| !other.admin && !other.downstream && other.id != entry.id);
    Some(format!(
        "`{flag}` on {path} also applies to the processes of these entries of department {}: {}",
        department.name,
        ids(others.map(|other| &**other))?
    ))
}

/// The entry's host also receives the entries below its ID, which editors may have created.
fn check_entries_below(
    directory: &Directory,
    department: &Department,
    entry: &Entry,
) -> Result<(), String> {
    let (name, path) = (&department.name, &entry.spiffe_path);
    let below = || {
        let children = directory.entries_of_parent_after(path, 0);
        children
            .filter(|child| department.contains(&child.spiffe_path))
            .map(|child| &**child)
    };
    let Some(all) = ids(below()) else {
        return Ok(());
    };
    if directory.is_on_foreign_host(department, entry) {
        return Err(format!(
            "department {name} may not use this host, but the host would also receive its entries below {path}: \
             {all}; delete those entries, or allow the host with `chancery department update {name} -allowParent`"
        ));
    }
    let parents = directory.above(&Arc::new(entry.clone())).paths;
    let lacks_selector = |child: &&Entry| {
        parents.iter().any(|parent| {
            department.is_unconfined_on(parent)
                || department.check_selectors(parent, child).is_err()
        })
    };
    match ids(below().filter(lacks_selector)) {
        Some(ids) => Err(format!(
            "this shared host would also receive entries of department {name} below {path} that lack a required \
             selector: {ids}; add the selector to those entries"
        )),
        None => Ok(()),
    }
}

/// The IDs of the first few entries; `None` if there are no entries.
pub(crate) fn ids<'a>(entries: impl Iterator<Item = &'a Entry>) -> Option<String> {
    let mut ids: Vec<_> = entries
        .take(NAMED_MAX + 1)
        .map(|entry| entry.id.as_str())
        .collect();
    if let Some(more) = ids.get_mut(NAMED_MAX) {
        *more = "and more";
    }
    (!ids.is_empty()).then(|| ids.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_department_refuses_only_further_hosts_without_a_selector() {
        let sharing = |parents: &[&str]| {
            let mut department = Department {
                prefix: "/pay".into(),
                ..Department::default()
            };
            department.limits.allowed_parents = parents.iter().map(ToString::to_string).collect();
            department
        };
        let old = sharing(&["/hosts"]);
        assert!(check_department(&old, None).is_err());
        assert_eq!(check_department(&old, Some(&old)), Ok(()));
        assert_eq!(
            check_department(&sharing(&["/hosts/1"]), Some(&old)),
            Ok(())
        );
        let more = check_department(&sharing(&["/hosts", "/more"]), Some(&old));
        assert!(more.is_err_and(|why| why.contains("hosts of /more")));
    }
}
