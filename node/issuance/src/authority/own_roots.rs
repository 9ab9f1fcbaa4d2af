//! Keeps the roots for clients of this trust domain current in the TLS state.

use std::sync::Arc;

use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::ChangeKind;
use chancery_transport::TlsState;

use super::feed::change;
use super::issuer::Issuer;

/// Keeps the roots of this cluster's own bundle in `tls`. A revoked authority is rejected from the
/// next handshake on. Never returns.
pub async fn keep_own_roots(issuer: Issuer, state: StateHandle, tls: Arc<TlsState>) {
    // Subscribes before the first read, so that no change is missed.
    let mut feed = state.registry().subscribe_to_cluster();
    loop {
        tls.set_roots(issuer.trust_domain(), issuer.bundle().roots());
        change(&mut feed, |kind| *kind == ChangeKind::BundleChanged).await;
    }
}
