//! Tells the X.509-SVIDs of one cluster from those of other clusters in its trust domain.

use rustls_pki_types::CertificateDer;

use super::{IssuerFacts, Purpose, verify_chain};
use crate::id::TrustDomain;

/// Whether the leaf of `chain` was signed by this cluster, whose CAs are `own_cas`, or directly by
/// a root of the trust bundle. No downstream cluster has these keys. The chain begins with the
/// leaf, and must already be verified with the trust bundle.
///
/// Intermediate CAs of this cluster's nodes have a path length of 0, those of downstream clusters
/// never do. So a chain to one of `own_cas` without downstream CAs is this cluster's, even if the
/// state has no record of the downstream CA.
#[must_use]
pub fn signed_here(
    chain: &[CertificateDer<'_>],
    trust_domain: &TrustDomain,
    own_cas: &[Vec<u8>],
    now: i64,
) -> bool {
    let Some((leaf, cas)) = chain.split_first() else {
        return false;
    };
    if cas.is_empty() {
        return true;
    }
    let ends_path = |ca: &&CertificateDer<'_>| {
        IssuerFacts::read(ca).is_ok_and(|facts| facts.path_len() == Some(0))
    };
    let mut of_nodes = vec![leaf.clone()];
    of_nodes.extend(cas.iter().filter(ends_path).cloned());
    verify_chain(&of_nodes, trust_domain, own_cas, Purpose::Either, now).is_ok()
}
