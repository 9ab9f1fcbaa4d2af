//! Events that the node which received an administrative call records, with what only it knows.
//! Every node also records what the call changed in the replicated state.

use std::fmt::Display;

use chancery_api::chancery::swarm::v1 as api;
use chancery_raft_store::Actor;
use chancery_raft_store::command::ChangeMembers;
use chancery_raft_store::model::{AuthorityKind, AuthorityScope, IssuanceMode, Swarm};
use chancery_telemetry::AUDIT_TARGET;
use chancery_transport::LocalCaller;

/// Logs an event with its actor. The tap passes it to the audit log. Each field ends with a comma.
macro_rules! record {
    ($level:ident, $actor:expr, $event:expr, $($fields:tt)*) => {
        tracing::event!(
            target: AUDIT_TARGET,
            tracing::Level::$level,
            event = $event,
            caller = $actor.caller(),
            $($fields)*
            actor = $actor.id,
            method = $actor.method,
        )
    };
}

/// A backup was started. `stale_ms` is how old its state may be if no quorum confirmed it.
pub fn backup(actor: &Actor, stale_ms: Option<i64>) {
    record!(INFO, actor, "backup", stale_ms,);
}

/// A node token was created. The token is secret and not logged.
pub fn node_token(actor: &Actor, expires_at: i64, learner: bool, replaces: u64) {
    record!(INFO, actor, "node_token", expires_at, learner, replaces,);
}

/// Members were promoted, demoted or removed.
pub fn members_changed(actor: &Actor, change: &ChangeMembers) {
    record!(
        INFO,
        actor,
        "members_changed",
        promote = ?change.promote,
        demote = ?change.demote,
        remove = ?change.remove,
    );
}

/// The cluster clock was set by hand.
pub fn clock_set(actor: &Actor, before_unix_ms: i64, unix_ms: i64) {
    record!(WARN, actor, "clock_set", before_unix_ms, unix_ms,);
}

/// An administrator requested to destroy a key if it is unused.
pub fn key_destruction_ordered(actor: &Actor, key: &impl Display) {
    record!(WARN, actor, "key_destruction_ordered", %key,);
}

/// An unused key was destroyed. The actor requested it and may have disconnected since.
pub fn key_destroyed(actor: &Actor, key: &impl Display) {
    record!(WARN, actor, "key_destroyed", %key,);
}

/// The keys of earlier epochs were declared to be this cluster's.
pub fn keys_adopted(actor: &Actor, cluster_ids: &[String]) {
    record!(WARN, actor, "keys_adopted", ?cluster_ids,);
}

/// An administrator requested a login to the token. Logged before the attempt, in case it ends the
/// process.
pub fn login_ordered(actor: &Actor, by: Option<&LocalCaller>, same_pin: bool) {
    record!(
        WARN,
        actor,
        "login_ordered",
        uid = by.map(LocalCaller::uid),
        pid = by.and_then(LocalCaller::pid),
        same_pin,
    );
}

/// The outcome of that login.
pub fn login_retried(actor: &Actor, by: Option<&LocalCaller>, outcome: &str) {
    record!(
        WARN,
        actor,
        "login_retried",
        uid = by.map(LocalCaller::uid),
        pid = by.and_then(LocalCaller::pid),
        outcome,
    );
}

/// The issuance mode was set.
pub fn issuance_mode_set(actor: &Actor, before: IssuanceMode, mode: IssuanceMode) {
    record!(
        WARN,
        actor,
        "issuance_mode_set",
        before = before.as_str(),
        mode = mode.as_str(),
    );
}

/// The authority scope was set: keys shared by the cluster, or one per node.
pub fn authority_scope_set(actor: &Actor, before: AuthorityScope, scope: AuthorityScope) {
    record!(
        WARN,
        actor,
        "authority_scope_set",
        before = before.as_str(),
        scope = scope.as_str(),
    );
}

/// A downstream cluster or server was retired. It can still sign until `ca_until` (Unix seconds; 0
/// if it has no CA certificate).
pub fn child_retired(
    actor: &Actor,
    spiffe_id: &str,
    cluster_id: &str,
    jwt_key_ids: &[String],
    ca_until: i64,
) {
    record!(
        WARN,
        actor,
        "child_retired",
        spiffe_id,
        cluster_id,
        ?jwt_key_ids,
        ca_until,
    );
}

/// An administrator named the new address of a member.
pub fn member_updated(actor: &Actor, node: u64, peer_address: &str) {
    record!(INFO, actor, "member_updated", node, peer_address,);
}

/// Leadership was transferred on request.
pub fn leader_transferred(actor: &Actor, leader: u64) {
    record!(INFO, actor, "leader_transferred", leader,);
}

/// A template was set; `event` is `swarm_created` or `swarm_updated`.
pub fn swarm_template(event: &'static str, actor: &Actor, swarm: &Swarm) {
    let kinds: Vec<_> = swarm.kinds().map(AuthorityKind::as_str).collect();
    let users = swarm.users.clone().unwrap_or_default();
    record!(
        INFO,
        actor,
        event,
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
        user_issuer = users.issuer,
        user_audience = users.audience,
        user_scopes = users.scopes.join(" "),
    );
}

/// A swarm was deleted.
pub fn swarm_deleted(actor: &Actor, swarm: &str) {
    record!(WARN, actor, "swarm_deleted", swarm,);
}

/// An agent, a task, a user or a swarm was revoked. `user` is empty unless it was a user.
pub fn swarm_revoked(
    actor: &Actor,
    swarm: &str,
    revocation: &api::Revocation,
    user: &str,
    reason: &str,
) {
    record!(
        WARN,
        actor,
        "swarm_revoked",
        swarm,
        id = revocation.id,
        user,
        reason,
        until = revocation.until,
    );
}

/// A revocation was withdrawn. `swarm` is empty if no swarm has this ID any more.
pub fn swarm_unrevoked(actor: &Actor, swarm: &str, id: &str, reason: &str) {
    record!(WARN, actor, "swarm_unrevoked", swarm, id, reason,);
}

/// The log level of this process was set.
pub fn log_level_set(actor: &Actor, before: &str, level: &str) {
    record!(INFO, actor, "log_level_set", before, level,);
}

/// An agent reported a version that differs from the recorded one.
pub fn agent_version(id: &str, version: &str) {
    tracing::info!(target: AUDIT_TARGET, event = "agent_version", id, version);
}
