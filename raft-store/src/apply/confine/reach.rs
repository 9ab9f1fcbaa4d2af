//! Applies the [search for the hosts that an entry reaches](crate::reach) to a member's entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Member, Stop, Verdict};
use crate::feed::ChangeKind;
use crate::model::{Department, Entry, Selector};
use crate::reach::Hosts;
use crate::view::Txn;

impl Member {
    /// Checks that an entry, which is about to be written or deleted, reaches only hosts that the department may use.
    /// Returns the shared parents above it.
    pub(super) fn check_reach(
        &self,
        txn: &Txn<'_>,
        department: &Department,
        entry: &Entry,
    ) -> Verdict<Vec<String>> {
        if department.name == self.own {
            return Ok(Vec::new());
        }
        let search = &mut *self.search.borrow_mut();
        let hosts = InCommand { member: self, txn };
        if !txn.is_upgraded()? {
            let shared = search
                .reach
                .shared_above_as_before(&hosts, department, entry);
            return Ok(shared??);
        }
        // A command checks nothing after it has rolled back its changes.
        for change in txn.changes_after(search.changes) {
            search.changes += 1;
            let (before, now) = match &change.kind {
                ChangeKind::EntrySet { id, before } => (before.as_deref(), txn.entry(id)?),
                ChangeKind::EntryRemoved(before) => (Some(&**before), None),
                _ => continue,
            };
            for changed in before.into_iter().chain(&now) {
                search.reach.note_change(&changed.spiffe_path);
            }
        }
        Ok(search.reach.shared_above(&hosts, department, entry)??)
    }
}

struct InCommand<'a, 'b> {
    member: &'a Member,
    txn: &'a Txn<'b>,
}

impl Hosts for InCommand<'_, '_> {
    type Error = Stop;

    fn trust_domain(&self) -> Verdict<&str> {
        Ok(self.txn.cluster()?.map_or("", |c| &c.trust_domain))
    }

    fn named(&self, path: &str) -> Verdict<Vec<Arc<Entry>>> {
        Ok(self.txn.entries_named(path)?)
    }

    fn matching(&self, selectors: &[Selector]) -> Verdict<BTreeSet<String>> {
        Ok(self.txn.agents_with(selectors)?)
    }

    fn owner(&self, path: &str) -> Verdict<Option<String>> {
        self.member.owner_of(self.txn, path)
    }
}
