//! Removes the authorities of former members from the trust bundle when their SVIDs are gone. Otherwise
//! each lost node would leave a trusted root for up to `issuance.ca_ttl`.

use std::sync::Arc;
use std::time::Duration;

use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{AuthorityName, Command};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, NodeTime};

use crate::ledger::Ledger;

/// Also the time from the taint to the revocation, in which agents replace SVIDs that were not recorded.
const INTERVAL: Duration = Duration::from_secs(150);
/// Seconds after a restore in which a node may still join with the key of a vacant authority.
const VACANT_FOR: i64 = 7 * 86_400;

/// Taints such an authority while this node leads, and revokes it in a later pass. Never returns.
pub async fn revoke_of_former_members(state: StateHandle, ledger: Ledger) {
    loop {
        tokio::time::sleep(INTERVAL.min(state.stale_limit().max(Duration::from_secs(15)))).await;
        for kind in AuthorityKind::ALL {
            if state.consensus().is_leader()
                && let Ok(now_ms) = state.consensus().checked_now_ms()
            {
                let settled = state.cluster_time().not_after(NodeTime(now_ms)).settled();
                pass(&state, &ledger, kind, settled.unix_seconds()).await;
            }
        }
    }
}

async fn pass(state: &StateHandle, ledger: &Ledger, kind: AuthorityKind, now: i64) {
    let abandoned = abandoned(&state.local(), kind, now);
    if abandoned.is_empty() {
        return;
    }
    let survey = ledger.survey(state.members(), kind).await;
    for authority in abandoned {
        if !survey.unheard.is_empty() || !survey.holders(&state.local(), &authority, now).is_none()
        {
            continue;
        }
        let name = AuthorityName {
            kind: kind.into(),
            id: authority.id.clone(),
        };
        let command = if authority.tainted {
            Command::RevokeAuthority(name)
        } else {
            Command::TaintAuthority(name)
        };
        if let Err(error) = state.propose(command).await {
            tracing::debug!(%error, "the authority of a former member stays until the next pass");
        }
    }
}

fn abandoned(directory: &Directory, kind: AuthorityKind, now: i64) -> Vec<Arc<Authority>> {
    let restored_at = directory
        .cluster()
        .past_epochs
        .last()
        .map_or(0, |past| past.ended_at_ms.div_euclid(1_000));
    if !directory
        .authorities_of(kind)
        .any(|a| a.status() == AuthorityStatus::Active)
    {
        return Vec::new();
    }
    directory
        .authorities_of(kind)
        .filter(|a| a.status() == AuthorityStatus::Old && a.is_in_bundle() && now < a.expires_at)
        .filter(|a| a.node_id != 0 && directory.member(a.node_id).is_none())
        .filter(|a| !a.vacant || restored_at + VACANT_FOR < now)
        .filter(|a| {
            directory
                .members()
                .all(|member| member.server_svid_issuer != a.id)
        })
        .cloned()
        .collect()
}
