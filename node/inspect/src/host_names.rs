//! The names of hosts. They are derived from the state, and are only labels: no entry has one as its parent.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_base::host_name::{self as form, DEPARTMENT, KUBERNETES};
use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{
    Agent, Department, Lock, LockKind, LockOwner, OriginKind, Selector,
};
use tonic::Status;

/// Entries of an agent that are searched for the alias of its join token, which is created first.
const ALIAS_SEARCHED_MAX: usize = 16;
/// An alias with more entries than this counts as a group's, so that lists need not read them all.
const NAMESAKES_SEARCHED_MAX: usize = 64;

/// As in `chancery host list`. Only the hosts of a group have a suffix.
pub fn host_name(directory: &Directory, sight: &Sight, agent_path: &str) -> String {
    let is_shared = |alias: &str| {
        let mut entries = directory.entries_named(alias).enumerate();
        entries.any(|(at, entry)| {
            let other = entry.parent_path.as_str();
            at == NAMESAKES_SEARCHED_MAX
                || other != agent_path && alias_of(directory, sight, other) == Some(alias)
        })
    };
    match alias_of(directory, sight, agent_path) {
        Some(alias) if !directory.is_confirmed_group(alias) && !is_shared(alias) => {
            alias.trim_start_matches('/').to_owned()
        }
        _ => full_name(directory, sight, agent_path)
            .unwrap_or_else(|| agent_path.trim_start_matches('/').to_owned()),
    }
}

/// The path of the agent with this name, path or SPIFFE ID.
///
/// # Errors
/// Several hosts have the name.
pub fn find(directory: &Directory, sight: &Sight, text: &str) -> Result<Option<String>, Status> {
    let name = relative(directory, text);
    let is_seen = |path: &&str| {
        let agent = directory.agent(path);
        agent.is_some_and(|agent| sight.has_agent(directory, agent))
    };
    let stem = form::stem(name);
    let path = match stem.strip_prefix(DEPARTMENT) {
        Some(department) => format!("{}{department}", Department::SERVERS),
        None => format!("/{stem}"),
    };
    if stem == name && is_seen(&path.as_str()) {
        return Ok(Some(path));
    }
    let nodes = kubernetes_nodes(directory, stem).into_iter();
    let candidates = directory
        .entries_named(&path)
        .map(|entry| entry.parent_path.as_str())
        .chain(nodes.map(|agent| agent.path.as_str()));
    only_one(directory, name, candidates.filter(is_seen))
}

/// The agents of all Kubernetes nodes with the node name of this stem.
fn kubernetes_nodes<'a>(directory: &'a Directory, stem: &str) -> Vec<&'a Arc<Agent>> {
    let parts = stem
        .strip_prefix(KUBERNETES)
        .and_then(|rest| rest.rsplit_once('/'));
    parts.map_or_default(|(_, node)| {
        directory.agents_having(&[Selector {
            kind: "k8s_psat".into(),
            value: format!("agent_node_name:{node}"),
        }])
    })
}

/// The path that a name or a SPIFFE ID stands for. In a department's own cluster, a name may leave out the prefix.
pub fn path_of_name(directory: &Directory, text: &str) -> String {
    let path = format!("/{}", relative(directory, text));
    match directory.departments().own() {
        Some(own) if !own.may_issue(&path) && !text.contains(':') && !text.starts_with('/') => {
            format!("{}{path}", own.prefix)
        }
        _ => path,
    }
}

/// As [`find`], among the locked hosts. These may have been evicted.
pub fn find_locked(
    directory: &Directory,
    sight: &Sight,
    text: &str,
) -> Result<Option<String>, Status> {
    let root = directory.spiffe_id("");
    let paths = directory
        .locks()
        .after(&[])
        .filter(|lock| lock.kind() == LockKind::Host && sight.has_department(&lock.department))
        .filter_map(|lock| lock.target.strip_prefix(&root));
    only_one(directory, relative(directory, text), paths)
}

/// The name with its suffix; `None` if the host has only its SPIFFE ID.
fn full_name(directory: &Directory, sight: &Sight, path: &str) -> Option<String> {
    let stem = match directory.agent(path) {
        Some(agent) => stem_of_agent(directory, sight, agent, alias_of(directory, sight, path))?,
        None => directory
            .locks()
            .of(LockKind::Host, &directory.spiffe_id(path))
            .find_map(|lock| stem_of_lock(directory, sight, lock, path))?,
    };
    Some(form::full(&stem, path))
}

/// The path of the SPIFFE ID that an agent's join token was created for.
pub fn alias_of<'a>(directory: &'a Directory, sight: &Sight, agent_path: &str) -> Option<&'a str> {
    if !agent_path.starts_with(Agent::JOIN_TOKEN_PATH) {
        return None;
    }
    let agent = directory.agent(agent_path)?;
    let is_owner = |name| name == directory.owner_of(agent);
    directory
        .entries_of_parent_after(agent_path, 0)
        .take(ALIAS_SEARCHED_MAX)
        .filter(|entry| entry.is_join_token_alias(&directory.cluster().trust_domain))
        .map(|entry| entry.spiffe_path.as_str())
        .find(|alias| sharer(directory, alias, agent_path).is_none_or(is_owner))
        .filter(|alias| sight.has_path(alias))
}

/// The department of an alias, if it shares the host. Its editors can write such an alias, but only the owner
/// may name a host.
fn sharer<'a>(directory: &'a Directory, alias: &str, agent_path: &str) -> Option<&'a str> {
    let department = directory.departments().of_path(alias)?;
    department
        .shares(agent_path)
        .then_some(department.name.as_str())
}

/// The name without its suffix. `alias` is the result of [`alias_of`].
pub(crate) fn stem_of_agent(
    directory: &Directory,
    sight: &Sight,
    agent: &Agent,
    alias: Option<&str>,
) -> Option<String> {
    if agent.attestation_type == "k8s_psat" {
        let value = |key| {
            agent
                .selectors
                .iter()
                .find_map(|s| s.value.strip_prefix(key))
        };
        let node = value("agent_node_name:")?;
        return Some(format!("{KUBERNETES}{}/{node}", value("cluster:")?));
    }
    if let Some(alias) = alias {
        return Some(alias.to_owned());
    }
    let first = directory.entries_of_parent_after(&agent.path, 0).next()?;
    let name = first.spiffe_path.strip_prefix(Department::SERVERS)?;
    (first.downstream && sight.has_department(name)).then(|| format!("{DEPARTMENT}{name}"))
}

/// An eviction deletes the alias. The platform's lock still has it, but a department's lock does not.
fn stem_of_lock(directory: &Directory, sight: &Sight, lock: &Lock, path: &str) -> Option<String> {
    let is_own = |alias| sharer(directory, alias, path).is_none_or(|name| name == lock.department);
    let stem = lock.closed.iter().find_map(|origin| match origin.kind() {
        OriginKind::KubernetesNode => Some(format!("{KUBERNETES}{}", origin.id)),
        OriginKind::Enrolment => Some(format!("{DEPARTMENT}{}", origin.id.split_once('/')?.0)),
        OriginKind::HostName if sight.has_path(&origin.id) && is_own(&origin.id) => {
            Some(origin.id.clone())
        }
        _ => None,
    });
    let had_alias =
        path.starts_with(Agent::JOIN_TOKEN_PATH) && lock.owner() == LockOwner::Department;
    stem.or_else(|| had_alias.then(|| format!("evicted:{}", lock.department)))
}

fn relative<'a>(directory: &Directory, text: &'a str) -> &'a str {
    let text = text.trim();
    text.strip_prefix(&directory.spiffe_id("/"))
        .unwrap_or(text.trim_start_matches('/'))
}

fn only_one<'a>(
    directory: &Directory,
    name: &str,
    paths: impl Iterator<Item = &'a str>,
) -> Result<Option<String>, Status> {
    let found: BTreeSet<_> = paths
        .filter(|path| form::allows(name, path))
        .filter_map(|path| Some((full_name(directory, &Sight::default(), path)?, path)))
        .filter(|(full, _)| form::stem(full) == form::stem(name))
        .collect();
    if found.len() < 2 {
        return Ok(found.first().map(|(_, path)| (*path).to_owned()));
    }
    let choices = found.iter().map(|(full, path)| match full == name {
        true => directory.spiffe_id(path),
        false => full.clone(),
    });
    Err(Status::failed_precondition(format!(
        "the name {name} is ambiguous: {} hosts have it; `chancery host list` shows their addresses. Use one of: {}",
        found.len(),
        crate::disruption::list(choices).unwrap_or_default()
    )))
}
