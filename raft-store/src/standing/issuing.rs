//! Whether locks, bans and departments allow a new credential.

use std::sync::Arc;

use super::check_agent;
use crate::Directory;
use crate::command::{Breach, Rule};
use crate::directory::Authorization;
use crate::model::{Department, Entry};

/// Proof that a credential may be issued. Only this module creates it.
#[derive(Clone, Copy, Debug)]
pub struct Issuable {
    longest_ttl: i64,
}

impl Issuable {
    /// `ttl`, or the longest that the departments allow, in seconds.
    pub fn limit(self, ttl: i64) -> i64 {
        ttl.min(self.longest_ttl)
    }

    fn within<'a>(departments: impl Iterator<Item = &'a Arc<Department>>) -> Self {
        let shortest = departments
            .map(|department| department.limits.max_ttl)
            .min();
        Self {
            longest_ttl: shortest.map_or(i64::MAX, i64::from),
        }
    }
}

/// Checks that an SVID may have this path and these DNS names.
pub fn may_issue(
    directory: &Directory,
    path: &str,
    dns_names: &[String],
) -> Result<Issuable, Breach> {
    if directory.is_locked(path) {
        return Err(Breach::new(
            Rule::Locked,
            "",
            &directory.spiffe_id(path),
            "",
        ));
    }
    let departments = directory.departments();
    if let Some(own) = departments.own() {
        if !own.may_issue(path) {
            return Err(Breach::new(Rule::Prefix, &own.name, path, &own.prefix));
        }
        own.check_dns_names(dns_names)?;
    }
    let both = departments
        .own()
        .into_iter()
        .chain(departments.of_path(path));
    match both.clone().find(|department| department.suspended) {
        Some(department) => Err(Breach::new(Rule::Suspended, &department.name, "", "")),
        None => Ok(Issuable::within(both)),
    }
}

/// The same for an entry. A suspension spares attached downstream servers, which must learn of it.
pub fn may_issue_entry(directory: &Directory, entry: &Entry) -> Result<Issuable, Breach> {
    let departments = directory.departments();
    let path = &entry.spiffe_path;
    let own = departments.own();
    if let Some(own) = own {
        own.check_svid_values(&entry.svid_values)?;
    }
    if !directory.is_attached_server(entry)
        || directory.is_locked(path)
        || own.is_some_and(|own| !own.may_issue_entry(entry))
    {
        return may_issue(directory, path, &entry.dns_names);
    }
    Ok(Issuable::within(
        own.filter(|own| own.contains(path))
            .into_iter()
            .chain(departments.of_path(path)),
    ))
}

/// The same for an entry that an agent has requested. `None` also if the agent is stopped, is not authorized for the
/// entry, or if the stored entry differs from `entry`.
pub fn may_issue_to_agent(
    authorization: &mut Authorization<'_>,
    entry: &Arc<Entry>,
) -> Option<Issuable> {
    let directory = authorization.directory();
    let agent = directory.agent(authorization.agent_path())?;
    check_agent(agent).ok()?;
    if entry.downstream
        && agent
            .member
            .as_ref()
            .is_some_and(|member| member.is_unconfirmed)
    {
        return None;
    }
    // An entry may have been deleted and created again with the same ID for something else.
    let stored = authorization.entry(&entry.id)?;
    let is_same = Arc::ptr_eq(&stored, entry) || stored == *entry;
    may_issue_entry(directory, entry).ok().filter(|_| is_same)
}
