//! The audit events of credentials, and their copies in the ordinary log. No event has a token.
//!
//! A copy is followed by the line that SPIRE logs for the credential, with SPIRE's message, level and
//! field names, so that existing searches work.

use chancery_audit::{Event, Events, fingerprint};
use chancery_raft_store::Actor;
use chancery_raft_store::model::AuthorityKind;
use chancery_telemetry::{AUDIT_COPY, AUDIT_TARGET, rfc3339};

use super::{Basis, Credential, Job, ProxyPod, Signed};
use crate::authority::{SignedToken, X509Svid};

/// Enough for the usual event of an SVID.
const EVENT_BYTES: usize = 512;

/// Logs the copy of an event.
macro_rules! copy {
    ($($fields:tt)*) => {
        tracing::info!(name: AUDIT_COPY, target: AUDIT_TARGET, $($fields)*)
    };
}

/// One event for each credential. The copies are logged in one write. For the SVIDs of entries and agents, which are
/// by far the most, the call does not wait for that write: it waits for the audit log.
pub(super) fn issued(
    actor: &Actor,
    job: Option<&Job>,
    pod: Option<ProxyPod<'_>>,
    signed: &[Signed],
) -> Events {
    let mut events = Events::with_capacity(signed.len(), EVENT_BYTES);
    let add_all = || {
        for one in signed {
            let (name, facts) = (one.event_name(), one.facts());
            let mut event = events.add(name);
            add_fields(&mut event, actor, one, &facts);
            if let Some(job) = job {
                event
                    .field("address", &actor.address)
                    .field("token_subject", &job.subject)
                    .optional("token_id", job.token_id.as_ref())
                    .field("selectors", job.selector_texts())
                    .field("claims", &job.claims);
            }
            if let Some(pod) = pod {
                event
                    .field("address", &actor.address)
                    .field("node_name", pod.node_name)
                    .field("pod_uid", pod.uid);
            }
            drop(event);
            match (&one.basis, &one.credential) {
                (Basis::Swarm(call), _) => copy!(
                    event = name,
                    how = call.how,
                    kind = facts.kind.as_str(),
                    swarm = call.membership.name,
                    task = call.task,
                    id = facts.id,
                    caller = actor.caller(),
                    minter = call.membership.minter,
                    credential = facts.number.unwrap_or_default(),
                    authority = facts.authority,
                    issued_at = call.term.now,
                    expires_at = facts.expires_at,
                    ends_at = call.membership.end,
                    user = call.user.as_ref().map(|user| user.sub.as_str()),
                ),
                (basis, Credential::Certificate(svid)) => log_certificate(name, actor, basis, svid),
                (basis, Credential::Token(token)) => log_token(name, actor, basis, token),
            }
        }
    };
    match signed
        .iter()
        .all(|one| matches!(one.basis, Basis::Entry(_) | Basis::Agent(_)))
    {
        true => chancery_telemetry::deferred(add_all),
        false => chancery_telemetry::together(add_all),
    }
    events
}

/// One event for each credential that was signed and recorded, but not returned.
pub(super) fn withheld(signed: &[Signed], reason: &str) -> Events {
    let (event, mut events) = ("svid_withheld", Events::default());
    for one in signed {
        let (facts, mut added) = (one.facts(), events.add(event));
        let Facts {
            id, fingerprint, ..
        } = &facts;
        added
            .field("id", id)
            .optional(facts.number_field(), facts.number);
        added
            .field("fingerprint", fingerprint)
            .field("reason", reason);
        copy!(event, id, fingerprint, reason);
    }
    events
}

/// What the events of all credentials have.
struct Facts<'a> {
    kind: AuthorityKind,
    id: &'a str,
    /// Serial number or `jti`.
    number: Option<&'a str>,
    authority: &'a str,
    expires_at: i64,
    fingerprint: String,
}

impl Facts<'_> {
    fn number_field(&self) -> &'static str {
        if self.kind == AuthorityKind::X509 {
            "serial"
        } else {
            "jti"
        }
    }
}

impl Signed {
    fn event_name(&self) -> &'static str {
        let kind = self.token().map_or(AuthorityKind::X509, |token| token.kind);
        match (&self.basis, kind) {
            (Basis::Entry(_), AuthorityKind::X509) => "workload_x509_svid",
            (Basis::Entry(_), AuthorityKind::Jwt) => "workload_jwt_svid",
            (Basis::Entry(_), _) => "workload_wit_svid",
            (Basis::Minted(..), AuthorityKind::X509) => "minted_x509_svid",
            (Basis::Minted(..), AuthorityKind::Jwt) => "minted_jwt_svid",
            (Basis::Minted(..), _) => "minted_wit_svid",
            (Basis::Agent(_), _) => "agent_svid",
            (Basis::Downstream { .. }, _) => "downstream_x509_ca",
            (Basis::Swarm(_), _) => "swarm_credential",
        }
    }

    fn facts(&self) -> Facts<'_> {
        match &self.credential {
            Credential::Certificate(svid) => Facts {
                kind: AuthorityKind::X509,
                id: svid.id.as_str(),
                number: Some(&svid.serial),
                authority: &svid.authority_id,
                expires_at: svid.expires_at,
                fingerprint: fingerprint(svid.chain.first().map_or(&[], Vec::as_slice)),
            },
            Credential::Token(token) => Facts {
                kind: token.kind,
                id: token.id.as_str(),
                number: token.token_id.as_deref(),
                authority: &token.authority_id,
                expires_at: token.expires_at,
                fingerprint: fingerprint(token.token.as_bytes()),
            },
        }
    }
}

fn add_fields(event: &mut Event<'_>, actor: &Actor, signed: &Signed, facts: &Facts<'_>) {
    let (caller, mut number_field) = (actor.caller(), facts.number_field());
    let is_certificate = facts.kind == AuthorityKind::X509;
    match &signed.basis {
        Basis::Entry(entry) => {
            let dns_names =
                Some(&*entry.dns_names).filter(|names| is_certificate && !names.is_empty());
            event
                .field("caller", caller)
                .field("entry", entry.id.as_str());
            event
                .field("revision", entry.revision_number)
                .optional("dns_names", dns_names);
        }
        Basis::Minted(dns_names, _) => {
            event
                .field("caller", caller)
                .field("actor", &actor.id)
                .field("address", &actor.address);
            event.optional("dns_names", is_certificate.then_some(dns_names));
        }
        Basis::Agent(attestor) => {
            event
                .field("how", how(attestor))
                .optional("attestor", attestor.as_ref());
            event.field("address", &actor.address);
        }
        Basis::Downstream {
            entry_id,
            subject_key_id,
        } => {
            event
                .field("caller", caller)
                .field("address", &actor.address);
            event
                .field("entry", entry_id)
                .field("subject_key_id", subject_key_id);
        }
        Basis::Swarm(call) => {
            let membership = &call.membership;
            number_field = "credential";
            event
                .field("how", call.how)
                .field("kind", facts.kind.as_str());
            event
                .field("swarm", &membership.name)
                .field("task", &call.task);
            event
                .field("caller", caller)
                .optional("actor", Some(&actor.id).filter(|id| *id != caller));
            event.field("minter", &membership.minter);
            event
                .field("issued_at", call.term.now)
                .field("ends_at", membership.end);
            if let Some(user) = &call.user {
                event
                    .field("user", &user.sub)
                    .field("user_issuer", &user.iss)
                    .optional("user_token", user.jti.as_ref());
            }
            if let Some(grant) = &call.grant {
                event.field("grant", grant).field("address", &actor.address);
            }
            if facts.kind == AuthorityKind::Access {
                event.field("scopes", &membership.scopes);
            }
        }
    }
    let audience = signed.token().map(|token| &token.audience);
    event
        .field("id", facts.id)
        .optional(number_field, facts.number)
        .optional("audience", audience.filter(|audience| !audience.is_empty()))
        .field("authority", facts.authority)
        .field("expires_at", facts.expires_at)
        .field("fingerprint", &facts.fingerprint);
}

fn how(attestor: &Option<String>) -> &'static str {
    match attestor.as_deref() {
        Some(chancery_client::attest::last_svid::NAME) => "returned",
        Some(_) => "attested",
        None => "renewed",
    }
}

fn log_certificate(event: &str, actor: &Actor, basis: &Basis, svid: &X509Svid) {
    let X509Svid {
        id,
        serial,
        authority_id: authority,
        expires_at,
        ..
    } = svid;
    let caller = actor.caller();
    match basis {
        Basis::Entry(entry) => {
            let revision = entry.revision_number;
            copy!(event, %caller, entry = %entry.id, revision, %id, %serial, %authority, expires_at);
            tracing::debug!(
                entry_id = %entry.id,
                spiffe_id = %id,
                expiration = rfc3339(*expires_at),
                serial_num = %serial,
                revision_number = revision,
                "Signed X509 SVID"
            );
        }
        Basis::Minted(dns_names, subject) => {
            copy!(event, caller, %id, %serial, %authority, expires_at, ?dns_names, actor = actor.id);
            tracing::debug!(
                spiffe_id = %id,
                dns_name = dns_names.join(","),
                subject = subject.as_ref().map(tracing::field::display),
                expiration = rfc3339(*expires_at),
                serial_num = %serial,
                "Signed X509 SVID"
            );
        }
        Basis::Agent(attestor) => {
            copy!(event, how = how(attestor), %id, %serial, %authority, expires_at)
        }
        Basis::Downstream {
            entry_id,
            subject_key_id,
        } => {
            copy!(event, %caller, entry = %entry_id, %id, %serial, %authority, %subject_key_id, expires_at);
            tracing::debug!(spiffe_id = %id, expiration = rfc3339(*expires_at), "Signed X509 CA SVID");
        }
        Basis::Swarm(_) => {}
    }
}

fn log_token(event: &str, actor: &Actor, basis: &Basis, token: &SignedToken) {
    let SignedToken {
        id,
        authority_id: authority,
        expires_at,
        ..
    } = token;
    let (caller, is_jwt) = (actor.caller(), token.kind == AuthorityKind::Jwt);
    let audience = is_jwt.then(|| tracing::field::debug(&token.audience));
    match basis {
        Basis::Entry(entry) => {
            copy!(event, %caller, entry = %entry.id, %id, audience, %authority, expires_at)
        }
        _ => copy!(event, caller, %id, audience, %authority, expires_at, actor = actor.id),
    }
    if is_jwt {
        tracing::debug!(
            spiffe_id = %id,
            audience,
            expiration = rfc3339(*expires_at),
            "Server CA successfully signed JWT SVID"
        );
    }
}
