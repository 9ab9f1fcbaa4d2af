//! Audit events of swarms; see [`crate::service::audit`].

use chancery_api::chancery::swarm::v1 as api;
use chancery_raft_store::model::{AuthorityKind, Swarm};

use super::rights::Plan;
use super::sign::Signed;
use crate::service::audit::TARGET;

/// Credentials were signed; `how` is `minted` or `renewed`. There is one event for each, which leads
/// from its serial number or `jti` to the task, the minter and the authority. Tokens are secret and
/// not logged.
pub(super) fn credentials(how: &'static str, caller: &str, plan: &Plan, now: i64, all: &[Signed]) {
    let membership = &plan.membership;
    let event = |id: &str, kind: AuthorityKind, credential: &str, authority: &str, expires_at| {
        tracing::info!(
            target: TARGET,
            event = "swarm_credential",
            how,
            kind = kind.as_str(),
            swarm = membership.name,
            task = plan.task,
            id,
            caller,
            minter = membership.minter,
            credential,
            authority,
            issued_at = now,
            expires_at,
            ends_at = membership.end,
        );
    };
    chancery_telemetry::together(|| {
        for signed in all {
            let id = signed.id.as_str();
            if let Some(svid) = &signed.certificate {
                let kind = AuthorityKind::X509;
                event(id, kind, &svid.serial, &svid.authority_id, svid.expires_at);
            }
            for token in &signed.tokens {
                let jti = token.token_id.as_deref().unwrap_or_default();
                event(id, token.kind, jti, &token.authority_id, token.expires_at);
            }
        }
    });
}

/// An authenticated caller asked for more than it may have, or is revoked.
pub(super) fn denied(caller: &str, swarm: &str, reason: &str) {
    tracing::warn!(target: TARGET, event = "swarm_denied", caller, swarm, reason);
}

/// A template was set; `event` is `swarm_created` or `swarm_updated`.
pub(super) fn template(event: &'static str, caller: &str, swarm: &Swarm) {
    let kinds: Vec<_> = swarm.kinds().map(AuthorityKind::as_str).collect();
    tracing::info!(
        target: TARGET,
        event,
        caller,
        swarm = swarm.name,
        prefix = swarm.prefix,
        minters = swarm.minters.join(" "),
        kinds = kinds.join(" "),
        ttl = swarm.ttl,
        lifetime = swarm.lifetime,
        max_live = swarm.max_live,
        rate = swarm.rate,
        depth = swarm.depth,
        audiences = swarm.audiences.join(" "),
        resources = swarm.resources.join(" "),
        scopes = swarm.scopes.join(" "),
        require_bound_proofs = swarm.require_bound_proofs,
    );
}

/// A swarm was deleted.
pub(super) fn deleted(caller: &str, swarm: &str) {
    tracing::warn!(target: TARGET, event = "swarm_deleted", caller, swarm);
}

/// An agent, a task or a swarm was revoked.
pub(super) fn revoked(caller: &str, swarm: &str, revocation: &api::Revocation, reason: &str) {
    tracing::warn!(
        target: TARGET,
        event = "swarm_revoked",
        caller,
        swarm,
        id = revocation.id,
        reason,
        until = revocation.until,
    );
}

/// A revocation was withdrawn. `swarm` is empty if no swarm has this ID any more.
pub(super) fn unrevoked(caller: &str, swarm: &str, id: &str, reason: &str) {
    tracing::warn!(target: TARGET, event = "swarm_unrevoked", caller, swarm, id, reason);
}
