//! What departments allow to be signed.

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

/// A downstream server gets its SVID also during a suspension: it must stay attached to learn of it.
pub(crate) fn longest_ttl_of_entry(directory: &Directory, entry: &Entry) -> Result<i64, Breach> {
    let own = directory.departments().own();
    match entry.downstream && own.is_none_or(|own| own.may_issue_entry(entry)) {
        true => Ok(i64::MAX),
        false => longest_ttl(directory, &entry.spiffe_path, &entry.dns_names),
    }
}

fn longest_ttl(directory: &Directory, path: &str, dns_names: &[String]) -> Result<i64, Breach> {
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
