//! The SVIDs of `[metrics.tls]`. Authorized IDs follow the same rules as `admin_ids`.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use chancery_admission::gate::{check_credential, is_signed_here};
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::SpiffeId;
use chancery_identity::x509_svid::read_svid;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::standing::check_host;
use chancery_tls::metrics_port::Svids;
use chancery_transport::{Caller, TlsState};
use rustls::pki_types::CertificateDer;
use rustls::server::ResolvesServerCert;

/// Reads only this node's state, so that metrics need no quorum.
pub(super) struct MetricsSvids {
    pub(super) state: StateHandle,
    pub(super) issuer: Issuer,
    pub(super) tls: Arc<TlsState>,
}

impl Svids for MetricsSvids {
    fn own(&self) -> Option<Arc<dyn ResolvesServerCert>> {
        Some(self.tls.certificate())
    }

    fn verify(&self, chain: &[CertificateDer<'_>], from: SocketAddr) -> anyhow::Result<SpiffeId> {
        let id = read_svid(chain.first().context("no certificate")?)?.id;
        let domain = id.trust_domain();
        let own = self.issuer.bundle();
        let roots = if domain == own.trust_domain {
            own.roots()
        } else {
            let directory = self.state.local();
            let bundle = directory.federation().bundle(domain.as_str());
            let roots = bundle.iter().flat_map(|bundle| &bundle.x509_authorities);
            roots.map(|root| root.certificate.clone()).collect()
        };
        let caller = Caller::verify(from, chain, &domain, &roots, self.state.own_clock())?;
        let counts = domain != own.trust_domain || is_signed_here(&self.state, &domain, &caller);
        ensure!(counts, "another cluster signed the SVID of {id}");
        let directory = self.state.local();
        check_credential(&directory, &caller)?;
        let is_locked = check_host(&directory, id.as_str()).is_err();
        ensure!(!is_locked, "the host {id} is locked");
        Ok(id)
    }
}
