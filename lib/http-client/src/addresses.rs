//! Remembers the addresses at which requests have failed.
//!
//! A name may point to several servers. One that hangs or answers 503 still accepts connections, so
//! it would receive every request if the client kept the resolver's order.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

const REMEMBERED_MAX: usize = 64;

/// The addresses whose last request has failed, the latest failure last.
#[derive(Debug, Default)]
pub(crate) struct FailedAddresses(Mutex<VecDeque<SocketAddr>>);

impl FailedAddresses {
    /// The order in which to try `addresses`: those that have failed come last.
    pub(crate) fn sorted(&self, addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let mut addresses = Vec::from_iter(addresses);
        let failed = self.lock();
        addresses.sort_by_key(|address| failed.iter().position(|other| other == address));
        addresses
    }

    fn record(&self, address: SocketAddr, has_failed: bool) {
        let mut failed = self.lock();
        failed.retain(|other| *other != address);
        if has_failed {
            failed.push_back(address);
        }
        if failed.len() > REMEMBERED_MAX {
            failed.pop_front();
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<SocketAddr>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records the outcome of one attempt when it is dropped, so that a time-out counts as a failure too.
pub(crate) struct Attempt {
    pub(crate) addresses: Arc<FailedAddresses>,
    /// The server that has accepted the connection, if no proxy or Unix socket hides it.
    pub(crate) server: Arc<OnceLock<SocketAddr>>,
    has_failed: bool,
}

impl Attempt {
    pub(crate) fn begin(addresses: &Arc<FailedAddresses>) -> Self {
        Self {
            addresses: Arc::clone(addresses),
            server: Arc::default(),
            has_failed: true,
        }
    }

    pub(crate) fn end(mut self, has_failed: bool) {
        self.has_failed = has_failed;
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(server) = self.server.get() {
            self.addresses.record(*server, self.has_failed);
        }
    }
}
