//! What an administrator has left to do about authorities: revoke a tainted one, and back up the HSM.

use chancery_conditions::Finding;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, ClusterTime, RunningTime,
};
use chancery_telemetry::rfc3339;

use crate::authority::plan::{is_needless, must_retire};

/// The time that a new cluster has for the first backup of its HSM.
const SETUP_TIME: RunningTime = RunningTime(86_400_000);

/// The findings of `tainted_authority_trusted` at `now` (Unix seconds). It leaves out what the leader revokes by itself.
pub(super) fn tainted(directory: &Directory, now: i64, time: ClusterTime) -> Vec<Finding> {
    let rotation = directory.rotations().open();
    let is_left = |a: &Authority| {
        a.tainted
            && matches!(a.kind(), AuthorityKind::X509 | AuthorityKind::Jwt)
            && a.status() == AuthorityStatus::Old
            && now < a.expires_at
            // `authority_compromised` reports a stolen one, and only the upstream CA can end the trust in its root.
            && !a.compromised
            && !a.has_upstream_root()
            && rotation.is_none_or(|rotation| !rotation.replaces(a))
            && !must_retire(directory, a)
            && !is_needless(directory, a, time)
    };
    let finding = |a: &Authority| {
        let place = match directory.member(a.node_id) {
            Some(owner) => format!("On node {}, run", owner.node_id),
            None => "Run".to_owned(),
        };
        Finding {
            subject: a.id.clone(),
            cause: format!(
                "the {} authority {} is tainted, but trusted until {}",
                a.kind().title(),
                a.id,
                rfc3339(a.expires_at)
            ),
            remedy: format!(
                "{place} `chancery localauthority {} revoke -authorityID {}`.",
                a.kind().as_str(),
                a.id
            ),
        }
    };
    let authorities = directory.all_authorities();
    authorities
        .filter(|a| is_left(a))
        .map(|a| finding(a))
        .collect()
}

/// The finding of `hsm_backup_missing`. Until an upgrade is finished, nobody can confirm a backup.
pub(super) fn hsm_backup(directory: &Directory, running: RunningTime) -> Option<Finding> {
    let cluster = directory.cluster();
    let was_confirmed = cluster.hsm_backup_up_to.is_some();
    if !cluster.is_upgraded() || !was_confirmed && running.0 < SETUP_TIME.0 {
        return None;
    }
    let authorities = Vec::from_iter(directory.authorities_without_hsm_backup());
    let newest = authorities.iter().max_by_key(|a| a.sequence)?;
    let labels = Vec::from_iter(authorities.iter().map(|a| a.key_label.as_str())).join(", ");
    let tokens = match authorities.iter().any(|a| a.node_id != 0) {
        true => "the HSM of each server",
        false => "the HSM",
    };
    Some(Finding {
        subject: String::new(),
        cause: format!("no confirmed backup of the HSM has these CA keys: {labels}"),
        remedy: format!(
            "Back up {tokens} with its vendor's tool, then run `chancery hsm confirm-backup -authorityID {}`.",
            newest.id
        ),
    })
}
