//! The SVIDs of `[metrics.tls]`.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use chancery_base::environment;
use chancery_identity::id::SpiffeId;
use chancery_identity::x509_svid::IssuerFacts;
use chancery_tls::metrics_port::Svids;
use rustls::pki_types::CertificateDer;
use rustls::server::ResolvesServerCert;
use rustls::sign::SingleCertAndKey;

use super::endpoints::Pages;
use crate::workload::broker::verify_unlocked;

impl Svids for Pages {
    fn own(&self) -> Option<Arc<dyn ResolvesServerCert>> {
        let key = self.running.get()?.agent.certified_key().ok()?;
        Some(Arc::new(SingleCertAndKey::from(key)))
    }

    fn verify(&self, chain: &[CertificateDer<'_>], _: SocketAddr) -> anyhow::Result<SpiffeId> {
        let running = self.running.get().context("the agent has not attested")?;
        let id = verify_unlocked(&running.workloads, chain, environment::now())?;
        let snapshot = running.snapshot().context("the agent has not synced")?;
        let roots = snapshot.bundle.roots();
        // The agent has no list of its cluster's CAs, but a downstream cluster adds one to the chain.
        let is_downstream = id.is_member_of(&snapshot.bundle.trust_domain)
            && depth(chain, &roots) > depth(&running.agent.svid().chain, &roots);
        ensure!(!is_downstream, "a downstream CA signed the SVID of {id}");
        Ok(id)
    }
}

/// Number of CAs in a chain. Roots, which OpenSSL's clients append, do not count. Nor do the
/// intermediates of nodes, which have a path length of 0.
fn depth(chain: &[impl AsRef<[u8]>], roots: &[Vec<u8>]) -> usize {
    let path_len = |ca: &[u8]| IssuerFacts::read(ca).ok()?.path_len();
    let cas = chain.iter().skip(1).map(AsRef::<[u8]>::as_ref);
    cas.filter(|&ca| path_len(ca) != Some(0) && roots.iter().all(|root| root != ca))
        .count()
}
