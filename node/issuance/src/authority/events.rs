//! Log messages about authorities, with SPIRE's text and fields.

use chancery_cluster::state_handle::StateHandle;
use chancery_identity::bundle::X509Authority;
use chancery_raft_store::model::{Authority, AuthorityKind, BundleAuthority};
use chancery_telemetry::rfc3339;

/// Logs that an expired authority was removed from the trust bundle.
pub fn pruned_authority(pruned: &BundleAuthority) {
    let (id, expiration) = (pruned.id.as_str(), pruned.expires_at);
    match pruned.kind() {
        kind @ (AuthorityKind::Jwt
        | AuthorityKind::Wit
        | AuthorityKind::Wag
        | AuthorityKind::Access) => tracing::info!(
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

/// SPIRE's message and fields, which operators may search for.
pub(super) fn log_prepared(authority: &Authority) {
    let (slot, id) = (&authority.slot, &authority.id);
    let issued_at = rfc3339(authority.issued_at);
    let expiration = rfc3339(authority.expires_at);
    if authority.kind().signs_tokens() {
        tracing::info!(slot, issued_at, expiration, local_authority_id = %id, "{} key prepared", authority.kind().title());
    } else {
        let upstream_authority_id = signed_by(authority);
        let self_signed = !authority.has_upstream_root();
        tracing::info!(slot, issued_at, expiration, self_signed, local_authority_id = %id, upstream_authority_id, "X509 CA prepared");
    }
}

/// The same for an authority that becomes active.
pub fn log_activated(state: &StateHandle, authority: &Authority) {
    let (slot, id) = (&authority.slot, &authority.id);
    let issued_at = rfc3339(authority.issued_at);
    let expiration = rfc3339(authority.expires_at);
    chancery_telemetry::spire::activated(authority.kind().as_str());
    if authority.kind().signs_tokens() {
        tracing::info!(slot, issued_at, expiration, local_authority_id = %id, "{} key activated", authority.kind().title());
    } else {
        let upstream_authority_id = signed_by(authority);
        tracing::info!(slot, issued_at, expiration, local_authority_id = %id, upstream_authority_id, "X509 CA activated");
        let now = state.own_clock();
        let ttl = authority.expires_at.saturating_sub(now);
        let trust_domain_id = format!("spiffe://{}", state.local().cluster().trust_domain);
        tracing::debug!(trust_domain_id, ttl, "Successfully rotated X.509 CA");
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
