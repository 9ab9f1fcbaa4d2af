//! Applies the [search for the hosts that an entry reaches](crate::reach) to a member's entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Member, Stop, Verdict};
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
        let search = &mut self.search.borrow_mut().reach;
        // Members of the previous release count each step, and all must refuse the same entries for too much work.
        if !txn.is_upgraded()? {
            search.forget_results();
        }
        let shared = search.shared_above(&InCommand { member: self, txn }, department, entry)??;
        search.forget(&entry.spiffe_path);
        Ok(shared)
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
