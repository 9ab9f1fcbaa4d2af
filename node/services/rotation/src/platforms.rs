//! How long the jobs and functions of platforms need to receive a new root.

use chancery_issuance::signing::Job;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus};

use crate::RotationService;

/// Seconds for a renewal that is due, and for its retries.
const RENEWAL_SECONDS: i64 = 10;
/// An SVID ends at most an hour after the platform's token, which usually lasts minutes.
const LIFETIME_MAX: i64 = 3_600;

/// Jobs receive the bundle only with an SVID, which they renew after half of its lifetime. 0 if no platform holds SVIDs.
pub(crate) fn renewal_seconds(service: &RotationService) -> u32 {
    let now = service.state.earlier_clock();
    let directory = service.state.local();
    let longest = directory
        .authorities_of(AuthorityKind::X509)
        .filter(|authority| authority.status() == AuthorityStatus::Active)
        .flat_map(|authority| {
            directory
                .holders_after(AuthorityKind::X509, &authority.id, Job::PLATFORMS, now)
                .take_while(|(path, _)| path.starts_with(Job::PLATFORMS))
        })
        .flat_map(|(path, _)| directory.entries_of_parent_after(path, 0))
        .map(|entry| service.issuer.x509_lifetime(entry))
        .max();
    longest
        .map(|lifetime| lifetime.min(LIFETIME_MAX) / 2 + RENEWAL_SECONDS)
        .and_then(|seconds| u32::try_from(seconds).ok())
        .unwrap_or(0)
}
