//! The rules of departments for hosts: who may use one, with which selectors, and who may ban it.

use std::collections::{BTreeMap, BTreeSet};

use super::entries::{DESCENDANTS_MAX, Search};
use super::{Member, Stop, Verdict};
use crate::apply::agent::token_of_agent;
use crate::command::{Breach, Rule};
use crate::directory::SERVER_PATH;
use crate::model::{Agent, Department, Entry, Right};
use crate::view::Txn;

impl Member {
    pub(super) fn check_parent(
        &self,
        txn: &Txn<'_>,
        department: &Department,
        parent: &str,
    ) -> Verdict {
        // All hosts of its own cluster are the department's.
        if department.name == self.own {
            return Ok(());
        }
        let breach = |rule, value| Err(Breach::new(rule, &department.name, value, "").into());
        if parent == SERVER_PATH {
            return breach(Rule::NodeAlias, "");
        }
        if department.contains(parent)
            || department.shares(parent)
            || self.owner_of(txn, parent)?.as_ref() == Some(&department.name)
        {
            return Ok(());
        }
        match token_of_agent(parent) {
            // The token may be unused, and so secret.
            Some(_) => breach(Rule::Parent, &format!("{}TOKEN", Agent::JOIN_TOKEN_PATH)),
            None => breach(Rule::Parent, parent),
        }
    }

    /// The department of the agent with this path, also before it has attested; empty if it has none. `None`
    /// for an unknown join token.
    pub(super) fn owner_of(&self, txn: &Txn<'_>, path: &str) -> Verdict<Option<String>> {
        let agent = match (txn.agent(path)?, super::token_in(txn, path)?) {
            (Some(agent), _) => agent,
            (None, Some(sha256)) => {
                return Ok(txn.join_token(&sha256)?.map(|token| token.department));
            }
            (None, None) => Agent {
                path: path.to_owned(),
                ..Agent::default()
            },
        };
        Ok(Some(agent.owner(self.local_departments()).to_owned()))
    }

    pub(super) fn check_ban(&self, txn: &Txn<'_>, path: &str, evicts: bool) -> Verdict {
        let agent = txn.agent(path)?.ok_or(Stop::NotFound)?;
        let owner = agent.owner(self.local_departments());
        let is_shared = self
            .local_departments()
            .any(|d| d.name != owner && d.shares(path));
        // An assigned agent could attest again, although the platform may have banned it.
        let lifts_ban = evicts && agent.is_banned();
        match agent.department.is_empty() && (owner.is_empty() || is_shared || lifts_ban) {
            true => self.check_object(Right::Revoke, &self.own),
            false => self.check_object(Right::Revoke, owner),
        }
    }

    /// Whether the parent is an agent that is gone, and may have been the department's.
    pub(super) fn is_evicted(
        &self,
        txn: &Txn<'_>,
        department: &Department,
        parent: &str,
    ) -> Verdict<bool> {
        let may_be_assigned =
            !department.policy().agents.is_empty() && parent.starts_with("/spire/agent/");
        Ok(
            self.owner_of(txn, parent)?.is_none()
                || may_be_assigned && txn.agent(parent)?.is_none(),
        )
    }

    /// An agent receives all entries below its IDs. So the entry, and every entry below it, needs the
    /// selectors of each shared parent above it. `reached` has those parents.
    pub(super) fn check_selectors(
        &self,
        txn: &Txn<'_>,
        department: &Department,
        entry: &Entry,
        reached: Vec<String>,
    ) -> Verdict {
        if department.name == self.own || department.policy().required_selectors.is_empty() {
            return Ok(());
        }
        let Search {
            read_for_hosts: read,
            with_selectors,
            ..
        } = &mut *self.search.borrow_mut();
        let mut count = |more: usize| {
            *read += more;
            let too_many =
                || Breach::new(Rule::Privileged, &department.name, &entry.spiffe_path, "");
            (*read < DESCENDANTS_MAX).then_some(()).ok_or_else(too_many)
        };
        count(0)?;
        // One parent for each list of selectors.
        let mut shared: BTreeMap<_, _> = reached
            .into_iter()
            .map(|path| (department.required_below(&path), path))
            .collect();
        let is_upgraded = txn.is_upgraded()?;
        // Members of the previous release search for the parents again, and count that.
        if !is_upgraded {
            let (mut seen, mut todo) = (BTreeSet::new(), vec![entry.parent_path.to_string()]);
            while let Some(path) = todo.pop() {
                if department.contains(&path) && seen.insert(path.clone()) {
                    count(1)?;
                    todo.extend(txn.parents_of(&path)?);
                }
                shared.insert(department.required_below(&path), path);
            }
        }
        shared.remove(&Vec::new());
        let owned = |list: &Vec<&str>| Vec::from_iter(list.iter().map(ToString::to_string));
        let required = Vec::from_iter(shared.keys().map(owned));
        // The entry is not checked for other selectors.
        with_selectors.retain(|other, paths| {
            *other == required || !paths.contains(entry.parent_path.as_str())
        });
        let checked = with_selectors.entry(required).or_default();
        let (mut seen, mut todo) = (BTreeSet::new(), vec![entry.clone()]);
        let mut is_below_itself = false;
        while let Some(below) = todo.pop().filter(|_| !shared.is_empty()) {
            for parent in shared.values() {
                department.check_selectors(parent, &below)?;
            }
            let path = below.spiffe_path.as_str();
            if !checked.contains(path) && seen.insert(path.to_owned()) {
                let children = txn.entries_of_parent(path, DESCENDANTS_MAX)?;
                count(children.len())?;
                is_below_itself |= children.iter().any(|child| child.id == entry.id);
                // `check_rights` refuses children outside the department, without naming them.
                todo.extend(
                    children
                        .into_iter()
                        .filter(|c| c.id != entry.id && department.contains(&c.spiffe_path)),
                );
            }
        }
        if is_below_itself {
            // The old version was not checked, and it stays if another rule refuses the new one.
            checked.clear();
        } else if is_upgraded {
            checked.extend(seen);
        }
        Ok(())
    }

    /// The hosts in the record of the whole cluster's department are those of the parent.
    fn local_departments(&self) -> impl Iterator<Item = &Department> {
        self.departments
            .iter()
            .filter(|department| department.name != self.own)
    }
}
