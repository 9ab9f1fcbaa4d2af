//! Log messages about authorities, with SPIRE's text and fields.

use chancery_identity::bundle::X509Authority;
use chancery_raft_store::model::{Authority, AuthorityKind, BundleAuthority};

/// Logs that an expired authority was removed from the trust bundle.
pub fn pruned_authority(pruned: &BundleAuthority) {
    let (id, expiration) = (pruned.id.as_str(), pruned.expires_at);
    match pruned.kind() {
        kind @ (AuthorityKind::Jwt | AuthorityKind::Wit | AuthorityKind::Wag) => tracing::info!(
            kid = id,
            expiration,
            "Pruning {} signing key due to expiration",
            kind.title()
        ),
        AuthorityKind::X509 | AuthorityKind::Unspecified => tracing::info!(
            subject_key_id = id,
            expiration,
            "Pruning CA certificate due to expiration"
        ),
    }
}

/// Subject key ID of the upstream CA that signed an authority; `None` if it is self-signed.
pub(super) fn signed_by(authority: &Authority) -> Option<String> {
    if !authority.has_upstream_root() {
        return None;
    }
    let Some(issuer) = authority.upstream_chain.first() else {
        return Some(authority.upstream_root.clone());
    };
    let issuer = X509Authority::new(issuer.clone(), false).ok()?;
    Some(issuer.authority_id())
}
