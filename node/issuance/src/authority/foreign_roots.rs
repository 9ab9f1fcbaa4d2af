//! Keeps the roots for administrators of federated trust domains current in the TLS state.

use std::sync::Arc;

use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::{ChangeKind, Directory};
use chancery_transport::TlsState;

use super::feed::change;

/// Keeps the roots of the trust domains to which administrators belong in `tls`, from the next
/// handshake after a change on. Never returns.
pub async fn keep_foreign_roots(state: StateHandle, tls: Arc<TlsState>) {
    // Subscribes before the first read, so that no change is missed.
    let mut feed = state.registry().subscribe_to_cluster();
    loop {
        copy_foreign_roots(&state.local(), &tls);
        change(&mut feed, |kind| {
            matches!(
                kind,
                ChangeKind::FederatedBundleSet(_) | ChangeKind::FederatedBundleRemoved(_)
            )
        })
        .await;
    }
}

/// Copies the roots. A trust domain without a bundle has none.
pub fn copy_foreign_roots(directory: &Directory, tls: &TlsState) {
    for trust_domain in tls.foreign_trust_domains() {
        match directory.federation().bundle(trust_domain.as_str()) {
            None => tls.remove_roots(&trust_domain),
            Some(bundle) => {
                let roots = bundle.x509_authorities.iter();
                let roots = roots.map(|root| root.certificate.clone()).collect();
                tls.set_roots(&trust_domain, roots);
            }
        }
    }
}
