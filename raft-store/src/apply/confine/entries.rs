//! The rules of departments for registration entries.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use prost::Message as _;

use super::{Confinement, Member, Verdict, outside};
use crate::command::{Breach, Rule};
use crate::directory::SERVER_PATH;
use crate::model::{Department, Entry, Right};
use crate::reach::{ReachSearch, check_confined};
use crate::view::{Guard, Table, Txn};

/// Entries below SPIFFE IDs that one command searches for privileged ones. With more, an ID counts as
/// privileged.
pub(super) const DESCENDANTS_MAX: usize = 20_000;
/// Largest entry of a member: the quota of entries must also limit memory.
const ENTRY_BYTES_MAX: usize = 16 << 10;

/// What the items of one command share of the search for privileged IDs.
#[derive(Default)]
pub(super) struct Search {
    /// By department.
    privileged: BTreeMap<String, Rc<Privileged>>,
    /// Paths that lead to none of them, with the name of the department.
    harmless: BTreeMap<String, String>,
    /// Entries read so far.
    read: usize,
    /// The same in the search for shared hosts.
    pub(super) read_for_hosts: usize,
    /// By lists of required selectors, paths below which all entries of their department have them. With a path, a
    /// set has all paths below it.
    pub(super) with_selectors: BTreeMap<Vec<Vec<String>>, BTreeSet<String>>,
    pub(super) reach: ReachSearch,
    /// Number of the command's changes that `reach` knows of.
    pub(super) changes: usize,
}

/// What has rights beyond the caller's in a department.
#[derive(Default)]
pub(super) struct Privileged {
    pub(super) paths: BTreeSet<String>,
    /// An entry below one of its paths has claims, subject fields or IP addresses, which it may not be allowed.
    has_values: bool,
}

impl Confinement {
    /// Checks that the caller may change or delete an existing entry.
    pub(in crate::apply) fn check_old(&self, txn: &Txn<'_>, entry: &Entry) -> Verdict {
        let Some(member) = &self.member else {
            return Ok(());
        };
        member.check_path(Right::Edit, &entry.spiffe_path)?;
        let department = member.editing(&entry.spiffe_path)?;
        // The entries of an evicted agent can still be removed.
        if !member.is_evicted(txn, department, &entry.parent_path)? {
            member.check_parent(txn, department, &entry.parent_path)?;
        }
        department.check_dns_names(&entry.dns_names)?;
        department.check_svid_values(&entry.svid_values)?;
        member.check_rights(txn, department, entry)?;
        member.check_reach(txn, department, entry).map(drop)
    }

    /// Checks an entry as it is to be stored.
    pub(in crate::apply) fn check_new(&self, txn: &Txn<'_>, entry: &Entry) -> Verdict {
        if let Some(member) = &self.member {
            let department = member.editing(&entry.spiffe_path)?;
            member.check_parent(txn, department, &entry.parent_path)?;
            let reached = member.check_reach(txn, department, entry)?;
            member.check_other_teams(txn, department, entry, &reached)?;
            member.check_selectors(txn, department, entry, reached)?;
            department.check_values(entry)?;
            if entry.encoded_len() > ENTRY_BYTES_MAX {
                return Err(Breach::new(Rule::Size, &department.name, "", ENTRY_BYTES_MAX).into());
            }
            member.check_rights(txn, department, entry)?;
            if !self.is_for_token {
                check_host_name(txn, department, entry)?;
            }
        }
        if let Some(own) = self
            .own
            .as_ref()
            .filter(|own| entry.downstream && !own.may_add_cas())
        {
            let is_same_server = |old: Entry| {
                old.downstream
                    && (&old.spiffe_path, &old.parent_path)
                        == (&entry.spiffe_path, &entry.parent_path)
                    && old
                        .selectors
                        .iter()
                        .all(|selector| entry.selectors.contains(selector))
            };
            if !txn.entry(&entry.id)?.is_some_and(is_same_server) {
                return Err(Breach::new(Rule::Downstream, &own.name, "", "").into());
            }
        }
        match &self.own {
            // No agent receives an SVID for a node alias.
            Some(own) if entry.parent_path != SERVER_PATH => {
                if !own.may_issue_entry(entry) {
                    return Err(outside(own, &entry.spiffe_path));
                }
                Ok(own.check_values(entry)?)
            }
            _ => Ok(()),
        }
    }

    /// Lets the command's entry have a host's name. It is the alias of a new join token, so the
    /// [rules of host names](crate::model::NameHolders) apply instead.
    pub(in crate::apply) fn for_token(&mut self) -> &mut Self {
        self.is_for_token = true;
        self
    }

    /// Takes room in the quotas for an entry that is about to be stored. `before` is its old version.
    pub(in crate::apply) fn take_room(
        &mut self,
        txn: &Txn<'_>,
        before: Option<&Entry>,
        entry: &Entry,
    ) -> Verdict {
        let member = self.member.as_ref();
        let entered = member.and_then(|member| {
            member
                .having(Right::Edit, &entry.spiffe_path)
                .filter(|d| d.name != member.own)
        });
        let entered = entered.filter(|d| before.is_none_or(|old| !d.contains(&old.spiffe_path)));
        let own = self.own.as_ref().filter(|_| before.is_none());
        let quotas = [entered.map(|d| (d, Some(d))), own.map(|own| (own, None))];
        let key =
            |counted: Option<&Department>| counted.map(|d| d.name.clone()).unwrap_or_default();
        for (department, counted) in quotas.into_iter().flatten() {
            let limit = department.limits.max_entries;
            let room = match self.room.get(&key(counted)) {
                Some(room) => *room,
                None => (limit as usize).saturating_sub(txn.count(Table::Entries, counted)?),
            };
            self.room.insert(key(counted), room);
            if room == 0 {
                return Err(Breach::new(Rule::Entries, &department.name, "", limit).into());
            }
        }
        for (_, counted) in quotas.into_iter().flatten() {
            self.room.entry(key(counted)).and_modify(|room| *room -= 1);
        }
        Ok(())
    }
}

/// Other teams and administrators register their workloads on a host by its name, also later.
fn check_host_name(txn: &Txn<'_>, department: &Department, entry: &Entry) -> Verdict {
    let path = &entry.spiffe_path;
    let is_known = |old: Entry| {
        old.spiffe_path == *path
            && old.parent_path == entry.parent_path
            && (old.names_hosts() || !entry.names_hosts())
    };
    if entry.parent_path.as_str() == path.as_str()
        || entry.parent_path == SERVER_PATH
        || !txn.is_upgraded()?
        || txn.entry(&entry.id)?.is_some_and(is_known)
    {
        return Ok(());
    }
    let is_other_host =
        |other: &&Arc<Entry>| other.id != entry.id && other.parent_path != entry.parent_path;
    match txn.host_names(path)?.iter().find(is_other_host) {
        Some(_) => Err(Breach::new(Rule::HostName, &department.name, path, "").into()),
        None => Ok(()),
    }
}

impl Member {
    /// Checks that the entry can neither match other teams' processes nor pass for one of their namespaces. An
    /// existing entry that does so can still be changed, if it gains nothing by that.
    fn check_other_teams(
        &self,
        txn: &Txn<'_>,
        department: &Department,
        entry: &Entry,
        reached: &[String],
    ) -> Verdict {
        let mut all = self.departments.iter();
        let namespaces = all.try_for_each(|d| d.check_namespaces(&entry.spiffe_path));
        let confined = check_confined(department, entry, reached);
        if namespaces.is_ok() && confined.is_ok() || !txn.is_upgraded()? {
            return Ok(());
        }
        let old = txn.entry(&entry.id)?;
        let Some(old) = old.filter(|old| old.spiffe_path == entry.spiffe_path) else {
            return Ok(namespaces.and(confined)?);
        };
        let matches_no_more = old.parent_path == entry.parent_path
            && old.selectors.iter().all(|s| entry.selectors.contains(s));
        if !matches_no_more {
            confined?;
        }
        Ok(())
    }

    /// Checks that the entry gives no rights beyond the caller's: by its flags, by its SPIFFE ID, or by
    /// the entries below that ID and their values, which its agents receive too.
    fn check_rights(&self, txn: &Txn<'_>, department: &Department, entry: &Entry) -> Verdict {
        let breach = |rule, value| Err(Breach::new(rule, &department.name, value, "").into());
        if entry.admin || entry.downstream {
            return breach(Rule::Flag, if entry.admin { "admin" } else { "downstream" });
        }
        let privileged = self.privileged_in(txn, department)?;
        let mut search = self.search.borrow_mut();
        let has_none = privileged.paths.is_empty() && !privileged.has_values;
        if has_none || search.harmless.contains_key(entry.spiffe_path.as_str()) {
            return Ok(());
        }
        let mut seen = BTreeSet::from([entry.spiffe_path.to_string()]);
        let mut todo = vec![entry.spiffe_path.to_string()];
        while let Some(path) = todo.pop() {
            // Members of the previous release read it again, and count that.
            if search.harmless.get(&path) == Some(&department.name) && txn.is_upgraded()? {
                continue;
            }
            let children = txn.entries_of_parent(&path, DESCENDANTS_MAX - search.read)?;
            search.read += children.len();
            if search.read == DESCENDANTS_MAX || privileged.paths.contains(&path) {
                return breach(Rule::Privileged, &entry.spiffe_path);
            }
            if !children.iter().all(|child| self.may_set_values(child)) {
                return breach(Rule::ValuesBelow, &entry.spiffe_path);
            }
            let paths = children
                .into_iter()
                .map(|child| child.spiffe_path.to_string());
            todo.extend(paths.filter(|path| seen.insert(path.clone())));
        }
        let seen = seen.into_iter().map(|path| (path, department.name.clone()));
        search.harmless.extend(seen);
        Ok(())
    }

    fn may_set_values(&self, entry: &Entry) -> bool {
        let is_allowed = |d: &Department| d.check_svid_values(&entry.svid_values).is_ok();
        entry.svid_values.is_empty()
            || self
                .having(Right::Edit, &entry.spiffe_path)
                .is_some_and(is_allowed)
    }

    pub(super) fn privileged_in(
        &self,
        txn: &Txn<'_>,
        department: &Department,
    ) -> Verdict<Rc<Privileged>> {
        let known = &mut self.search.borrow_mut().privileged;
        if let Some(privileged) = known.get(&department.name) {
            return Ok(Rc::clone(privileged));
        }
        let own = self.privileged.iter();
        let own = own.filter(|path| department.contains(path)).cloned();
        let mut privileged = Privileged::default();
        privileged.paths.extend(own);
        for guard in txn.guarded(department)?.into_values() {
            match guard {
                Guard::Path(path) => _ = privileged.paths.insert(path),
                Guard::SvidValues => privileged.has_values = true,
            }
        }
        let privileged = Rc::new(privileged);
        known.insert(department.name.clone(), Rc::clone(&privileged));
        Ok(privileged)
    }
}
