//! The state of an agent that serves workloads, for metrics and the Debug API.

use std::sync::Arc;

use chancery_base::environment;

use crate::manager::AgentStatus;
use crate::snapshot::{Snapshot, Snapshots};
use crate::workload::Workloads;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) agent: AgentStatus,
    pub(crate) snapshots: Snapshots,
    pub(crate) workloads: Arc<Workloads>,
}

/// Numbers of entries and cached SVIDs.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) entries: usize,
    /// For workloads.
    pub(crate) x509_svids: usize,
    pub(crate) jwt_svids: usize,
    pub(crate) wit_svids: usize,
    /// For SVID stores.
    pub(crate) stored_svids: usize,
    /// See [`Snapshot::missing_svids`].
    pub(crate) missing_svids: usize,
}

impl Running {
    pub(crate) fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshots.borrow().clone()
    }

    pub(crate) fn counts(&self) -> Counts {
        let Some(snapshot) = self.snapshot() else {
            return Counts::default();
        };
        let signed = |is_stored| {
            let all = snapshot.identities.values();
            all.filter(|i| i.svid.is_some() && i.entry.store_svid == is_stored)
                .count()
        };
        Counts {
            entries: snapshot.identities.len(),
            x509_svids: signed(false),
            jwt_svids: self.workloads.cached_jwt_svids(),
            wit_svids: self.workloads.cached_wit_svids(),
            stored_svids: signed(true),
            missing_svids: snapshot.missing_svids(environment::now()),
        }
    }
}
