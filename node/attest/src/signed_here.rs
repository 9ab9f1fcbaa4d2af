//! Checks whether this cluster signed an X.509-SVID.
//!
//! Every CA of a trust domain can sign every SPIFFE ID in it, because X.509 cannot restrict a CA to
//! some URI paths (RFC 5280 §4.2.1.10). So permissions of an ID in this cluster must not depend on
//! CAs of other clusters.

use std::sync::Arc;

pub use chancery_identity::x509_svid::signed_here;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};

/// This cluster's X.509 authorities, without revoked and stolen ones. With an upstream CA, SVIDs of a
/// revoked authority still chain to a root of the trust bundle.
pub fn own_authorities(directory: &Directory) -> Vec<Arc<Authority>> {
    let mut own = directory.authorities(AuthorityKind::X509);
    own.retain(|authority| {
        authority.status() != AuthorityStatus::Revoked && !directory.is_stolen(authority)
    });
    own
}

/// DER of [`own_authorities`].
pub fn own_cas(directory: &Directory) -> Vec<Vec<u8>> {
    own_authorities(directory)
        .iter()
        .map(|authority| authority.certificate.clone())
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_identity::id::TrustDomain;
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;
    use chancery_transport::testing::TestCa;

    const TRUST_DOMAIN: &str = "example.org";
    const NOW: i64 = 1_800_000_000;

    /// The state of a cluster whose authority is `own`.
    fn cluster(own: &TestCa, status: AuthorityStatus) -> Directory {
        let mut directory = Directory::default();
        let authority = Authority {
            id: "own".into(),
            kind: AuthorityKind::X509.into(),
            status: status.into(),
            certificate: own.root(),
            ..Authority::default()
        };
        let row = Table::Authorities.key(b"\x01own");
        let authority = authority.encode_to_vec();
        directory.absorb_row(&row, Some(&authority)).unwrap();
        directory
    }

    /// Whether an SVID that `by` signed, with the certificates `cas`, is accepted as this
    /// cluster's.
    fn is_ours(directory: &Directory, by: &TestCa, cas: &[&TestCa]) -> bool {
        let leaf = by.leaf("spiffe://example.org/admin", 1).certificate;
        let mut chain = vec![leaf];
        chain.extend(cas.iter().map(|ca| ca.root().into()));
        let trust_domain = TrustDomain::parse(TRUST_DOMAIN).unwrap();
        signed_here(&chain, &trust_domain, &own_cas(directory), NOW)
    }

    #[test]
    fn signed_here_downstream_or_sibling_ca_is_refused() {
        let top = TestCa::new(TRUST_DOMAIN);
        let own = top.certified(TRUST_DOMAIN);
        let member = own.certified_for_leaves(TRUST_DOMAIN);
        let child = own.certified(TRUST_DOMAIN);
        let grandchild = child.certified_for_leaves(TRUST_DOMAIN);
        let sibling = top.certified(TRUST_DOMAIN);
        let directory = cluster(&own, AuthorityStatus::Old);
        let is_ours = |by, cas: &[&TestCa]| is_ours(&directory, by, cas);

        assert!(is_ours(&own, &[&own]));
        assert!(is_ours(&member, &[&member, &own]));
        assert!(!is_ours(&child, &[&child, &own]));
        assert!(!is_ours(&grandchild, &[&grandchild, &child, &own]));
        assert!(!is_ours(&sibling, &[&sibling]));
        // Adding this cluster's certificate to the chain has no effect.
        assert!(!is_ours(&sibling, &[&sibling, &own]));
    }

    #[test]
    fn signed_here_revoked_authority_is_refused() {
        let own = TestCa::new(TRUST_DOMAIN).certified(TRUST_DOMAIN);
        let directory = cluster(&own, AuthorityStatus::Revoked);
        assert!(!is_ours(&directory, &own, &[&own]));
    }

    #[test]
    fn signed_here_leaf_of_a_root_is_accepted() {
        let root = TestCa::new(TRUST_DOMAIN);
        assert!(is_ours(&Directory::default(), &root, &[]));
    }
}
