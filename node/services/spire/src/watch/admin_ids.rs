//! Keeps the IDs in the setting `admin_ids` from delegates and brokers.
//!
//! The replicated state does not know that setting, so the entries that it serves are marked here.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_raft_store::model::Entry;

/// The paths of this trust domain in `admin_ids`. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminPaths(Arc<BTreeSet<String>>);

impl AdminPaths {
    /// Ignores the IDs of other trust domains.
    pub fn new(trust_domain: &TrustDomain, admin_ids: &[SpiffeId]) -> Self {
        let own = admin_ids.iter().filter(|id| id.is_member_of(trust_domain));
        Self(Arc::new(own.map(|id| id.path().to_owned()).collect()))
    }

    /// Sets `admin` in the entries of these IDs, because all agents, also SPIRE's, withhold entries by that flag.
    pub(crate) fn mark(&self, entries: &mut [Arc<Entry>]) {
        for entry in entries {
            if self.0.contains(entry.spiffe_path.as_str()) && !entry.admin {
                Arc::make_mut(entry).admin = true;
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn mark_sets_admin_only_for_listed_ids_of_the_own_trust_domain() {
        let ids = ["spiffe://here.test/boss", "spiffe://there.test/web"];
        let ids = ids.map(|id| SpiffeId::parse(id).unwrap());
        let mut entries = ["/boss", "/boss/child", "/web"].map(|path| {
            Arc::new(Entry {
                spiffe_path: path.into(),
                ..Entry::default()
            })
        });
        AdminPaths::new(&TrustDomain::parse("here.test").unwrap(), &ids).mark(&mut entries);
        assert_eq!(entries.map(|entry| entry.admin), [true, false, false]);
    }
}
