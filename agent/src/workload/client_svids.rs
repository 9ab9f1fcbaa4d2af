//! Verifies the X.509-SVIDs of the agent's TLS clients: brokers, and readers of metrics.

use anyhow::ensure;
use chancery_identity::id::SpiffeId;
use chancery_identity::x509_svid::{
    Facts, IssuerFacts, Purpose, read_svid, signed_here, verify_chain,
};
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;

use crate::manager::AgentStatus;
use crate::snapshot::Snapshot;
use crate::workload::Workloads;

/// Servers begin the validity of an SVID this long before they sign it.
const BACKDATE_SECONDS: i64 = 10;

/// The ID of a client whose SVID is valid at `now`, neither locked nor rekeyed, and not signed by another cluster
/// of the trust domain.
///
/// The CA of such a cluster can sign any ID. As a broker it would get SVIDs from this cluster's CA, which have rights in its API.
pub(crate) fn verify_client(
    workloads: &Workloads,
    agent: &AgentStatus,
    chain: &[CertificateDer<'_>],
    now: i64,
) -> anyhow::Result<SpiffeId> {
    let index = workloads.index()?;
    let Facts { id, not_before, .. } = verify(&index.snapshot, chain, now)?;
    let issued_at = not_before.saturating_add(BACKDATE_SECONDS);
    workloads.locks.current().check(id.as_str(), issued_at)?;
    let bundle = &index.snapshot.bundle;
    if id.is_member_of(&bundle.trust_domain) {
        let is_own = match agent.cluster_cas().as_slice() {
            // The cluster has no upstream CA, or the agent polls. A downstream cluster adds a CA to the chain.
            [] => {
                let roots = bundle.roots();
                depth(chain, &roots) <= depth(&agent.svid().chain, &roots)
            }
            cas => signed_here(chain, &bundle.trust_domain, cas, now),
        };
        ensure!(is_own, "the CA of another cluster signed the SVID of {id}");
    }
    Ok(id)
}

/// Verifies a chain with the bundle of its own trust domain.
pub(crate) fn verify(
    snapshot: &Snapshot,
    chain: &[CertificateDer<'_>],
    now: i64,
) -> Result<Facts, rustls::Error> {
    let leaf = chain.first().and_then(|leaf| read_svid(leaf).ok());
    let domain = leaf.ok_or(CertificateError::BadEncoding)?.id.trust_domain();
    let bundle = snapshot.bundles().find(|b| b.trust_domain == domain);
    let roots = bundle.ok_or(CertificateError::UnknownIssuer)?.roots();
    verify_chain(chain, &domain, &roots, Purpose::Client, now)
        .map_err(|_| CertificateError::UnknownIssuer.into())
}

/// Number of CAs in a chain. Roots, which OpenSSL's clients append, do not count. Nor do the
/// intermediates of nodes, which have a path length of 0.
fn depth(chain: &[impl AsRef<[u8]>], roots: &[Vec<u8>]) -> usize {
    let path_len = |ca: &[u8]| IssuerFacts::read(ca).ok()?.path_len();
    let cas = chain.iter().skip(1).map(AsRef::<[u8]>::as_ref);
    cas.filter(|&ca| path_len(ca) != Some(0) && roots.iter().all(|root| root != ca))
        .count()
}
