//! Which old authorities the leader taints and revokes before they expire.

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityStatus, ClusterTime, Goal};

/// Seconds after a restore or a recovery in which a lost server may still turn up.
pub const LOST_FOR: i64 = 7 * 86_400;

/// Whether a rotation, a theft or a corrected date has asked for that.
pub fn must_retire(directory: &Directory, old: &Authority) -> bool {
    directory.cluster().is_upgraded()
        && (old.goal() == Goal::Retire || old.compromised || old.wrong_date.is_some())
}

/// Whether its server is gone, or its key was left in a file after a change of scope or a move to an HSM.
pub fn is_needless(directory: &Directory, old: &Authority, time: ClusterTime) -> bool {
    let cluster = directory.cluster();
    let active = || {
        directory
            .authorities_of(old.kind())
            .filter(|a| a.status() == AuthorityStatus::Active)
    };
    let restored_at = cluster
        .past_epochs
        .last()
        .map_or(0, |past| past.ended_at_ms.div_euclid(1_000));
    let is_abandoned = old.node_id != 0
        && directory.member(old.node_id).is_none()
        && (!old.vacant || time.settled().has_passed(restored_at + LOST_FOR));
    let is_left_in_files = cluster.is_upgraded()
        && old.has_file_key()
        && !old.vacant
        && (old.is_outside(cluster.authority_scope())
            || active().any(|a| a.slot == old.slot && !a.has_file_key()));
    (is_abandoned || is_left_in_files)
        && active().next().is_some()
        && old.is_in_bundle()
        && !time.settled().has_passed(old.expires_at)
}
