//! The SVIDs of `[metrics.tls]`.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use chancery_base::environment;
use chancery_identity::id::SpiffeId;
use chancery_tls::metrics_port::Svids;
use rustls::pki_types::CertificateDer;
use rustls::server::ResolvesServerCert;
use rustls::sign::SingleCertAndKey;

use super::endpoints::Pages;
use crate::workload::client_svids::verify_client;

impl Svids for Pages {
    fn own(&self) -> Option<Arc<dyn ResolvesServerCert>> {
        let key = self.running.get()?.agent.certified_key().ok()?;
        Some(Arc::new(SingleCertAndKey::from(key)))
    }

    fn verify(&self, chain: &[CertificateDer<'_>], _: SocketAddr) -> anyhow::Result<SpiffeId> {
        let running = self.running.get().context("the agent has not attested")?;
        verify_client(
            &running.workloads,
            &running.agent,
            chain,
            environment::now(),
        )
    }
}
