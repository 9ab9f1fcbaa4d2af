//! Log events of pruned records, with SPIRE's messages and fields.

use chancery_identity::id::TrustDomain;
use chancery_raft_store::model::{BundleAuthority, Entry};

/// An entry was deleted because it had expired.
pub(super) fn pruned_entry(trust_domain: &TrustDomain, entry: &Entry) {
    tracing::info!(
        spiffe_id = id(trust_domain, &entry.spiffe_path),
        parent_id = id(trust_domain, &entry.parent_path),
        entry_id = entry.id.as_str(),
        "Pruned an expired registration"
    );
}

/// An entry was deleted with its agent: it was the alias of an agent that attested with a join
/// token.
pub fn cascade_deleted(trust_domain: &TrustDomain, entry: &Entry) {
    tracing::info!(
        spiffe_id = id(trust_domain, &entry.spiffe_path),
        parent_id = id(trust_domain, &entry.parent_path),
        entry_id = entry.id.as_str(),
        "Cascade-deleted registration entry on attested node deletion"
    );
}

/// A JWT key of a downstream server was removed from the cluster's own bundle: it had expired, or
/// its server is gone.
pub(super) fn pruned_published_key(pruned: &BundleAuthority) {
    tracing::info!(
        kid = pruned.id,
        expiration = pruned.expires_at,
        cluster = pruned.cluster_id,
        "Pruning JWT signing key of a downstream server"
    );
}

fn id(trust_domain: &TrustDomain, path: &str) -> String {
    format!("spiffe://{trust_domain}{path}")
}
