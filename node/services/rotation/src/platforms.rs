//! How long the jobs and functions of platforms need to receive a new root.

use chancery_cluster::state_handle::StateHandle;
use chancery_issuance::signing::Job;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus};

/// Jobs receive the bundle only with an SVID. `chancery-agent exec` and the Python library renew it within half an hour.
const RENEWAL_SECONDS: u32 = 30 * 60 + 10;

/// 0 if no platform holds SVIDs.
pub(crate) fn renewal_seconds(state: &StateHandle) -> u32 {
    let now = state.earlier_clock();
    let directory = state.local();
    let has_jobs = directory
        .authorities_of(AuthorityKind::X509)
        .filter(|authority| authority.status() != AuthorityStatus::Revoked)
        .any(|authority| {
            directory
                .holders_after(AuthorityKind::X509, &authority.id, Job::PLATFORMS, now)
                .next()
                .is_some_and(|(path, _)| path.starts_with(Job::PLATFORMS))
        });
    if has_jobs { RENEWAL_SECONDS } else { 0 }
}
