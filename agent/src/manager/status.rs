//! The state of the agent itself, for its endpoints.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use chancery_base::{environment, lock};
use chancery_client::credentials::Svid;
use rustls::sign::CertifiedKey;

use super::agent::Agent;

/// Reads the state of the agent. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AgentStatus(pub(super) Arc<Agent>);

impl AgentStatus {
    /// The agent's own SVID.
    pub(crate) fn svid(&self) -> Svid {
        self.0.svid()
    }

    /// The same for TLS.
    pub(crate) fn certified_key(&self) -> Result<Arc<CertifiedKey>, rustls::Error> {
        self.0.certified_key()
    }

    /// DER of the cluster's CAs, if it has an upstream CA and its servers have sent them.
    pub(crate) fn cluster_cas(&self) -> Vec<Vec<u8>> {
        lock(&self.0.cluster_cas).clone()
    }

    /// Unix second until which the registry is known to be current; 0 before the first sync.
    pub(crate) fn last_sync(&self) -> i64 {
        let LastSync { at, is_watching } = &self.0.last_sync;
        match is_watching.load(Ordering::Relaxed) {
            true => environment::now(),
            false => at.load(Ordering::Relaxed),
        }
    }
}

/// When the registry was last current.
#[derive(Default)]
pub(super) struct LastSync {
    at: AtomicI64,
    /// A stream is open, so the registry is current now.
    is_watching: AtomicBool,
}

impl LastSync {
    /// Records a complete update, by a stream or by polling.
    pub(super) fn record(&self, is_watching: bool) {
        self.at.store(environment::now(), Ordering::Relaxed);
        self.is_watching.store(is_watching, Ordering::Relaxed);
    }

    /// Records the end of a stream.
    pub(super) fn stop_watching(&self) {
        if self.is_watching.load(Ordering::Relaxed) {
            self.record(false);
        }
    }
}
