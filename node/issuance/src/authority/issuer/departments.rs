//! What departments and locks allow to be signed.

use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::model::{Department, Entry};

use super::{IssueFailed, Issuer};

impl Issuer {
    /// Checks that an SVID may have this path and these DNS names. Returns `ttl`, or the longest that is
    /// allowed.
    pub(crate) fn confine(
        &self,
        path: &str,
        dns_names: &[String],
        ttl: i64,
    ) -> Result<i64, IssueFailed> {
        let longest = longest_ttl(&self.inner.state.local(), path, dns_names);
        Ok(ttl.min(longest.map_err(IssueFailed::Department)?))
    }

    /// The same for the X.509-SVID of an entry.
    pub(super) fn confine_entry(&self, entry: &Entry, ttl: i64) -> Result<i64, IssueFailed> {
        let longest = longest_ttl_of_entry(&self.inner.state.local(), entry);
        Ok(ttl.min(longest.map_err(IssueFailed::Department)?))
    }
}

pub(crate) fn longest_ttl_of_entry(directory: &Directory, entry: &Entry) -> Result<i64, Breach> {
    let (departments, path) = (directory.departments(), &entry.spiffe_path);
    let own = departments.own();
    if !directory.is_attached_server(entry) || own.is_some_and(|own| !own.may_issue_entry(entry)) {
        return longest_ttl(directory, path, &entry.dns_names);
    }
    let both = own
        .filter(|own| own.contains(path))
        .into_iter()
        .chain(departments.of_path(path));
    Ok(both
        .map(|department| department.limits.max_ttl.into())
        .min()
        .unwrap_or(i64::MAX))
}

fn longest_ttl(directory: &Directory, path: &str, dns_names: &[String]) -> Result<i64, Breach> {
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
    let mut both = departments
        .own()
        .into_iter()
        .chain(departments.of_path(path));
    both.try_fold(i64::MAX, |longest, department| {
        let Department { name, limits, .. } = &**department;
        match department.suspended {
            true => Err(Breach::new(Rule::Suspended, name, "", "")),
            false => Ok(longest.min(limits.max_ttl.into())),
        }
    })
}
