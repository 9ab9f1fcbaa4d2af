//! The audit log: who received which SVID or certificate, and what administrators changed.
//!
//! **An event is in the log before the response is sent**: the service that issues calls one
//! of these functions before it returns, and the log is written synchronously. Events have
//! the target `chancery::audit`, by which they can be separated from the rest of the log.
//!
//! Each event about a workload or a downstream server is followed by the line that SPIRE
//! logs for it, with SPIRE's message, level and field names, so that existing searches work.

use std::sync::Arc;

use chancery_hsm::KeyRef;
use chancery_identity::id::SpiffeId;
use chancery_issuance::authority::{SignedToken, X509Svid};
use chancery_issuance::issue::Subject;
use chancery_raft_store::command::ChangeMembers;
use chancery_raft_store::model::{AuthorityScope, DownstreamCa, Entry, IssuanceMode};
use chancery_telemetry::rfc3339;
use chancery_transport::LocalCaller;

use crate::authz::Permit;

/// Target of audit events.
pub(super) const TARGET: &str = "chancery::audit";

/// An agent's own X.509-SVID was issued; `how` is `attested` or `renewed`.
pub(super) fn agent_svid(how: &'static str, svid: &X509Svid) {
    tracing::info!(
        target: TARGET,
        event = "agent_svid",
        how,
        id = %svid.id,
        serial = %svid.serial,
        authority = %svid.authority_id,
        expires_at = svid.expires_at,
    );
}

/// X.509-SVIDs of workloads were issued to an agent. The lines of a call are in the log when this
/// returns: one write for all of them, instead of a system call per SVID.
pub(super) fn workload_x509_svids<'a>(
    agent: &SpiffeId,
    issued: impl Iterator<Item = (&'a Entry, &'a X509Svid)>,
) {
    chancery_telemetry::together(|| {
        for (entry, svid) in issued {
            workload_x509_svid(agent, entry, svid);
        }
    });
}

fn workload_x509_svid(agent: &SpiffeId, entry: &Entry, svid: &X509Svid) {
    tracing::info!(
        target: TARGET,
        event = "workload_x509_svid",
        caller = %agent,
        entry = %entry.id,
        revision = entry.revision_number,
        id = %svid.id,
        serial = %svid.serial,
        authority = %svid.authority_id,
        expires_at = svid.expires_at,
    );
    tracing::debug!(
        entry_id = %entry.id,
        spiffe_id = %svid.id,
        expiration = rfc3339(svid.expires_at),
        serial_num = %svid.serial,
        revision_number = entry.revision_number,
        "Signed X509 SVID"
    );
}

/// An administrator minted an X.509-SVID.
pub(super) fn minted_x509_svid(
    permit: &Permit,
    svid: &X509Svid,
    dns_names: &[String],
    subject: &Subject,
) {
    tracing::info!(
        target: TARGET,
        event = "minted_x509_svid",
        caller = who(permit),
        id = %svid.id,
        serial = %svid.serial,
        authority = %svid.authority_id,
        expires_at = svid.expires_at,
        dns_names = ?dns_names,
    );
    tracing::debug!(
        spiffe_id = %svid.id,
        dns_name = dns_names.join(","),
        subject = %subject,
        expiration = rfc3339(svid.expires_at),
        serial_num = %svid.serial,
        "Signed X509 SVID"
    );
}

/// A workload's JWT-SVID was issued to an agent. The token is secret and not logged.
pub(super) fn jwt_svid(agent: &SpiffeId, entry: &Entry, svid: &SignedToken) {
    tracing::info!(
        target: TARGET,
        event = "workload_jwt_svid",
        caller = %agent,
        entry = %entry.id,
        id = %svid.id,
        audience = ?svid.audience,
        authority = %svid.authority_id,
        expires_at = svid.expires_at,
    );
    signed_jwt(svid);
}

/// An administrator minted a JWT-SVID. The token is secret and not logged.
pub(super) fn minted_jwt_svid(permit: &Permit, svid: &SignedToken) {
    tracing::info!(
        target: TARGET,
        event = "minted_jwt_svid",
        caller = who(permit),
        id = %svid.id,
        audience = ?svid.audience,
        authority = %svid.authority_id,
        expires_at = svid.expires_at,
    );
    signed_jwt(svid);
}

/// WIT-SVIDs of workloads were issued to an agent. The tokens are not logged.
pub(super) fn workload_wit_svids<'a>(
    agent: &SpiffeId,
    issued: impl Iterator<Item = &'a (Arc<Entry>, SignedToken)>,
) {
    chancery_telemetry::together(|| {
        for (entry, svid) in issued {
            tracing::info!(
                target: TARGET,
                event = "workload_wit_svid",
                caller = %agent,
                entry = %entry.id,
                id = %svid.id,
                authority = %svid.authority_id,
                expires_at = svid.expires_at,
            );
        }
    });
}

/// An administrator minted a WIT-SVID. The token is not logged.
pub(super) fn minted_wit_svid(permit: &Permit, svid: &SignedToken) {
    tracing::info!(
        target: TARGET,
        event = "minted_wit_svid",
        caller = who(permit),
        id = %svid.id,
        authority = %svid.authority_id,
        expires_at = svid.expires_at,
    );
}

/// The CA certificate of a downstream server was signed and recorded.
pub(super) fn downstream_ca(caller: &SpiffeId, record: &DownstreamCa, ca: &X509Svid) {
    tracing::info!(
        target: TARGET,
        event = "downstream_x509_ca",
        caller = %caller,
        entry = %record.entry_id,
        id = %ca.id,
        serial = %ca.serial,
        authority = %ca.authority_id,
        subject_key_id = %record.subject_key_id,
        expires_at = ca.expires_at,
    );
    tracing::debug!(
        spiffe_id = %ca.id,
        expiration = rfc3339(ca.expires_at),
        "Signed X509 CA SVID"
    );
}

/// A backup was started. `stale_ms` is how old its state may be if no quorum confirmed it.
pub(super) fn backup(permit: &Permit, stale_ms: Option<i64>) {
    tracing::info!(target: TARGET, event = "backup", caller = who(permit), stale_ms);
}

/// A node token was created. The token is secret and not logged.
pub(super) fn node_token(permit: &Permit, expires_at: i64, learner: bool, replaces: u64) {
    tracing::info!(
        target: TARGET,
        event = "node_token",
        caller = who(permit),
        expires_at,
        learner,
        replaces,
    );
}

/// Members were promoted, demoted or removed.
pub(super) fn members_changed(permit: &Permit, change: &ChangeMembers) {
    tracing::info!(
        target: TARGET,
        event = "members_changed",
        caller = who(permit),
        promote = ?change.promote,
        demote = ?change.demote,
        remove = ?change.remove,
    );
}

/// The cluster clock was set by hand.
pub(super) fn clock_set(permit: &Permit, before_unix_ms: i64, unix_ms: i64) {
    tracing::warn!(
        target: TARGET,
        event = "clock_set",
        caller = who(permit),
        before_unix_ms,
        unix_ms,
    );
}

/// An administrator requested to destroy a key if it is unused.
pub(super) fn key_destruction_ordered(permit: &Permit, key: &KeyRef) {
    tracing::warn!(target: TARGET, event = "key_destruction_ordered", caller = who(permit), %key);
}

/// An unused key was destroyed. `caller` requested it and may have disconnected since.
pub(super) fn key_destroyed(caller: &str, key: &KeyRef) {
    tracing::warn!(target: TARGET, event = "key_destroyed", caller, %key);
}

/// The keys of earlier epochs were declared to be this cluster's.
pub(super) fn keys_adopted(permit: &Permit, cluster_ids: &[String]) {
    tracing::warn!(target: TARGET, event = "keys_adopted", caller = who(permit), ?cluster_ids);
}

/// An administrator requested a login to the token. Logged before the attempt, in case it ends the
/// process.
pub(super) fn login_ordered(permit: &Permit, by: Option<&LocalCaller>, same_pin: bool) {
    tracing::warn!(
        target: TARGET,
        event = "login_ordered",
        caller = who(permit),
        uid = by.map(LocalCaller::uid),
        pid = by.and_then(LocalCaller::pid),
        same_pin,
    );
}

/// The outcome of that login.
pub(super) fn login_retried(permit: &Permit, by: Option<&LocalCaller>, outcome: &str) {
    tracing::warn!(
        target: TARGET,
        event = "login_retried",
        caller = who(permit),
        uid = by.map(LocalCaller::uid),
        pid = by.and_then(LocalCaller::pid),
        outcome,
    );
}

/// The issuance mode was set.
pub(super) fn issuance_mode_set(permit: &Permit, before: IssuanceMode, mode: IssuanceMode) {
    tracing::warn!(
        target: TARGET,
        event = "issuance_mode_set",
        caller = who(permit),
        before = before.as_str(),
        mode = mode.as_str(),
    );
}

/// The authority scope was set: keys shared by the cluster, or one per node.
pub(super) fn authority_scope_set(permit: &Permit, before: AuthorityScope, scope: AuthorityScope) {
    tracing::warn!(
        target: TARGET,
        event = "authority_scope_set",
        caller = who(permit),
        before = before.as_str(),
        scope = scope.as_str(),
    );
}

/// A downstream cluster or server was retired. It can still sign until `ca_until` (Unix seconds; 0
/// if it has no CA certificate).
pub(super) fn child_retired(
    permit: &Permit,
    spiffe_id: &str,
    cluster_id: &str,
    jwt_key_ids: &[String],
    ca_until: i64,
) {
    tracing::warn!(
        target: TARGET,
        event = "child_retired",
        caller = who(permit),
        spiffe_id,
        cluster_id,
        ?jwt_key_ids,
        ca_until,
    );
}

/// An administrator named the new address of a member.
pub(super) fn member_updated(permit: &Permit, node: u64, peer_address: &str) {
    tracing::info!(
        target: TARGET,
        event = "member_updated",
        caller = who(permit),
        node,
        peer_address,
    );
}

/// Leadership was transferred on request.
pub(super) fn leader_transferred(permit: &Permit, leader: u64) {
    tracing::info!(
        target: TARGET,
        event = "leader_transferred",
        caller = who(permit),
        leader,
    );
}

fn signed_jwt(svid: &SignedToken) {
    tracing::debug!(
        spiffe_id = %svid.id,
        audience = ?svid.audience,
        expiration = rfc3339(svid.expires_at),
        "Server CA successfully signed JWT SVID"
    );
}

/// The administrator's SPIFFE ID, or `local` for the admin socket.
pub(super) fn who(permit: &Permit) -> String {
    permit
        .id()
        .map_or_else(|| permit.role().as_str().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::Role;

    #[test]
    fn who_without_id_is_local() {
        let permit = |role, id| Permit::for_tests("/x/Y", role, id);
        let id = SpiffeId::parse("spiffe://example.org/admin").ok();
        assert_eq!(who(&permit(Role::Local, None)), "local");
        assert_eq!(
            who(&permit(Role::AdminByEntry, id)),
            "spiffe://example.org/admin"
        );
    }
}
