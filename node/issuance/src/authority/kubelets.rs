//! How long a new root takes to reach the pods that mount the trust bundle from a ConfigMap.
//!
//! Kubelets do not report when they have updated a volume, so a new root waits for a fixed time.

use chancery_api::chancery::cluster::v1::ClusterReport;
use chancery_api::chancery::department::v1::AttachRequest;
use chancery_raft_store::Directory;
use chancery_raft_store::model::AuthorityKind;
use prost::Message as _;

/// Longest wait. A downstream cluster can report any number.
pub const SYNC_SECONDS_MAX: u32 = 300;

/// Seconds that the kubelets of this cluster (`own`) and of the clusters below it need for a new authority.
pub fn sync_seconds(directory: &Directory, kind: AuthorityKind, own: u32) -> u32 {
    // A ConfigMap has only the X.509 roots, and only those of its cluster's trust domain.
    if kind != AuthorityKind::X509 {
        return 0;
    }
    reports_below(directory)
        .map(|(_, report)| report.bundle_sync_seconds.min(SYNC_SECONDS_MAX))
        .fold(own, u32::max)
}

/// The last reports of the clusters below this one that have its trust domain, each with the path of the downstream
/// server that sent it.
pub fn reports_below(directory: &Directory) -> impl Iterator<Item = (&str, ClusterReport)> {
    directory
        .departments()
        .health()
        .filter(|health| directory.downstream_entry(&health.path).is_some())
        .filter(|health| {
            let child = directory.child(&health.path, &health.cluster_id);
            child.is_none_or(|child| child.is_current())
        })
        .flat_map(|health| {
            let request = AttachRequest::decode(health.reports.as_slice());
            let reports = request.unwrap_or_default().clusters.into_iter();
            reports.map(|report| (health.path.as_str(), report))
        })
        .filter(|(_, report)| report.trust_domain == directory.cluster().trust_domain)
}
