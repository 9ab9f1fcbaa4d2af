//! Finds the authority that a rotation step acts on. Errors have SPIRE's messages.

use std::sync::Arc;

use chancery_api::spire::api::server::localauthority::v1 as api;
use chancery_identity::bundle::X509Authority;
use chancery_raft_store::Refusal;
use chancery_raft_store::model::{Authority, AuthorityKind};
use tonic::Status;

use chancery_issuance::authority::{Slot, StepFailed};

pub(super) fn state(authority: &Authority) -> api::AuthorityState {
    api::AuthorityState {
        authority_id: authority.id.clone(),
        expires_at: authority.expires_at,
        upstream_authority_subject_key_id: signed_by(authority).unwrap_or_default(),
    }
}

/// ID of the upstream authority that signed this authority.
fn signed_by(authority: &Authority) -> Option<String> {
    if !authority.has_upstream_root() {
        return None;
    }
    let Some(issuer) = authority.upstream_chain.first() else {
        return Some(authority.upstream_root.clone());
    };
    Some(
        X509Authority::new(issuer.clone(), false)
            .ok()?
            .authority_id(),
    )
}

pub(super) fn initializing() -> Status {
    Status::unavailable("server is initializing")
}

/// The active, prepared and latest old authority, as `chancery localauthority … show` prints them.
pub(super) fn states(slot: &Slot) -> Result<[Option<api::AuthorityState>; 3], Status> {
    let active = slot.active.as_ref().ok_or_else(initializing)?;
    Ok([
        Some(state(active)),
        slot.prepared.as_deref().map(state),
        slot.old.first().map(|a| state(a)),
    ])
}

fn is(authority: Option<&Arc<Authority>>, id: &str) -> bool {
    authority.is_some_and(|a| a.id == id)
}

/// Whether the ID may be that of a JWT key outside this slot: it is neither empty, active nor
/// prepared.
pub(super) fn may_be_other_key(slot: &Slot, id: &str) -> bool {
    !id.is_empty() && !is(slot.active.as_ref(), id) && !is(slot.prepared.as_ref(), id)
}

pub(super) fn activation_target<'a>(slot: &'a Slot, id: &str) -> Result<&'a Authority, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument("no authority ID provided"));
    }
    match &slot.prepared {
        Some(prepared) if prepared.id == id => Ok(prepared),
        // In SPIRE the old authority occupies the slot of the prepared one, hence this error.
        None if is(slot.old.first(), id) => Err(Status::internal(
            "only Prepared authorities can be activated: unsupported local authority status: OLD",
        )),
        _ => Err(Status::invalid_argument("unexpected authority ID")),
    }
}

pub(super) fn taint_target<'a>(slot: &'a Slot, id: &str) -> Result<&'a Authority, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument("no authority ID provided"));
    }
    if is(slot.active.as_ref(), id) {
        return Err(Status::invalid_argument(
            "unable to taint current local authority",
        ));
    }
    if is(slot.prepared.as_ref(), id) {
        return Err(Status::invalid_argument(
            "only Old local authorities can be tainted: unsupported local authority status: PREPARED",
        ));
    }
    old_or_revoked(slot, id).ok_or_else(|| Status::invalid_argument("unexpected authority ID"))
}

pub(super) fn revocation_target<'a>(
    kind: AuthorityKind,
    slot: &'a Slot,
    id: &str,
) -> Result<&'a Authority, Status> {
    let invalid = |why: &str| Status::invalid_argument(format!("invalid authority ID: {why}"));
    if id.is_empty() {
        return Err(invalid("no authority ID provided"));
    }
    if is(slot.active.as_ref(), id) {
        return Err(invalid("unable to use current authority"));
    }
    let is_key = kind.signs_tokens();
    if is_key && is(slot.prepared.as_ref(), id) {
        return Err(invalid("unable to use a prepared key"));
    }
    old_or_revoked(slot, id).ok_or_else(|| {
        if is_key {
            invalid(&format!(
                "no {} authority found with provided authority ID",
                kind.title()
            ))
        } else {
            invalid("only Old local authority can be revoked")
        }
    })
}

/// Finds an old or revoked authority. Applying the command rejects a step with a revoked one.
fn old_or_revoked<'a>(slot: &'a Slot, id: &str) -> Option<&'a Authority> {
    let mut authorities = slot.old.iter().chain(&slot.revoked);
    authorities.find(|a| a.id == id).map(|a| &**a)
}

/// The error of a failed step, with SPIRE's message if it has one.
pub(super) fn failed(kind: AuthorityKind, what: &str, error: &StepFailed) -> Status {
    let is_key = kind.signs_tokens();
    let internal = |why: &str| Status::internal(format!("{what}: {why}"));
    match error {
        StepFailed::Write(error) => chancery_cluster::state_handle::write_failed(error),
        StepFailed::Denied(breach) => chancery_cluster::state_handle::breach_status(breach),
        StepFailed::Refused(Refusal::AlreadyTainted) if is_key => {
            internal("key is already tainted")
        }
        StepFailed::Refused(Refusal::AlreadyTainted) => internal("root CA is already tainted"),
        StepFailed::Refused(Refusal::NotTainted) if is_key => {
            internal("it is not possible to revoke an untainted key")
        }
        StepFailed::Refused(Refusal::NotTainted) => {
            internal("it is not possible to revoke an untainted root CA")
        }
        StepFailed::Refused(Refusal::NotFound) if is_key => internal(&format!(
            "no {} Key found with provided key ID",
            kind.title()
        )),
        StepFailed::Refused(Refusal::NotFound) if what.contains("revoke") => {
            internal("no root CA found with provided subject key ID")
        }
        StepFailed::Refused(Refusal::NotFound) => {
            internal("no ca found with provided subject key ID")
        }
        StepFailed::Refused(_) => Status::aborted(format!("{what}: {error}; try again")),
        StepFailed::Clock(_) => Status::unavailable(format!("{what}: {error}")),
        StepFailed::Making(_) | StepFailed::NoKey => internal(&error.to_string()),
        StepFailed::NoToken
        | StepFailed::Offline
        | StepFailed::OthersKey(_)
        | StepFailed::NotProved(_)
        | StepFailed::WrongClocks(_)
        | StepFailed::StillServed(_) => Status::failed_precondition(format!("{what}: {error}")),
    }
}

/// Rejects steps with X.509 authorities that an upstream CA signed: their root must be tainted or
/// revoked instead.
pub(super) fn check_self_signed(
    kind: AuthorityKind,
    slot: &Slot,
    what: &str,
) -> Result<(), Status> {
    let below = |a: &Arc<Authority>| a.has_upstream_root();
    // After a move below an offline CA, the cluster's own roots must be removable.
    let has_moved = slot.active.iter().any(|a| a.certified_at != 0) && !slot.old.iter().any(below);
    if kind == AuthorityKind::X509 && slot.active.as_ref().is_some_and(below) && !has_moved {
        return Err(Status::failed_precondition(format!(
            "local authority can't be {what} if there is an upstream authority"
        )));
    }
    Ok(())
}

/// The upstream root of an old authority, given by its own ID or by the ID of the upstream
/// authority that signed the old authority.
pub(super) fn upstream_root_target(
    slot: &Slot,
    active: &Authority,
    id: &str,
) -> Result<String, Status> {
    let invalid = |why: &str| {
        Status::invalid_argument(format!("provided subject key id is not valid: {why}"))
    };
    if id.is_empty() {
        return Err(invalid("no subject key ID provided"));
    }
    let has_issuer = |a: &Authority| a.upstream_root == id || signed_by(a).as_deref() == Some(id);
    if has_issuer(active) {
        return Err(invalid(
            "unable to use upstream authority singing current authority",
        ));
    }
    if slot.prepared.as_deref().is_some_and(has_issuer) {
        return Err(invalid(
            "only upstream authorities signing an old authority can be used",
        ));
    }
    let old = slot.old.iter().find(|a| has_issuer(a));
    old.map(|a| a.upstream_root.clone())
        .ok_or_else(|| invalid("upstream authority didn't sign the old local authority"))
}

pub(super) fn upstream_missing() -> Status {
    Status::failed_precondition("upstream authority is not configured")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tonic::Code;

    use super::*;

    fn authority(id: &str) -> Arc<Authority> {
        Arc::new(Authority {
            id: id.into(),
            expires_at: 99,
            ..Authority::default()
        })
    }

    fn slot(prepared: bool) -> Slot {
        Slot {
            active: Some(authority("active")),
            prepared: prepared.then(|| authority("prepared")),
            old: vec![authority("old"), authority("older")],
            revoked: vec![authority("revoked")],
        }
    }

    fn refusal(answer: Result<&Authority, Status>) -> (Code, String) {
        let status = answer.unwrap_err();
        (status.code(), status.message().to_owned())
    }

    #[test]
    fn activation_target_only_prepared_is_accepted() {
        let slot = slot(true);
        assert_eq!(activation_target(&slot, "prepared").unwrap().id, "prepared");
        for id in ["active", "old", "older", "nope"] {
            assert_eq!(
                refusal(activation_target(&slot, id)),
                (Code::InvalidArgument, "unexpected authority ID".into()),
                "{id}"
            );
        }
        assert_eq!(
            refusal(activation_target(&slot, "")),
            (Code::InvalidArgument, "no authority ID provided".into())
        );
        let none_prepared = self::slot(false);
        assert_eq!(
            refusal(activation_target(&none_prepared, "old")),
            (
                Code::Internal,
                "only Prepared authorities can be activated: unsupported local authority status: OLD"
                    .into()
            )
        );
    }

    #[test]
    fn taint_target_only_old_is_accepted() {
        let slot = slot(true);
        for id in ["old", "older", "revoked"] {
            assert_eq!(taint_target(&slot, id).unwrap().id, id);
        }
        let text = |id| refusal(taint_target(&slot, id));
        let invalid = |text: &str| (Code::InvalidArgument, text.to_owned());
        assert_eq!(text(""), invalid("no authority ID provided"));
        assert_eq!(
            text("active"),
            invalid("unable to taint current local authority")
        );
        assert_eq!(
            text("prepared"),
            invalid(
                "only Old local authorities can be tainted: unsupported local authority status: PREPARED"
            )
        );
        assert_eq!(text("nope"), invalid("unexpected authority ID"));
    }

    #[test]
    fn revocation_target_only_old_is_accepted() {
        let slot = slot(true);
        let text = |kind, id| refusal(revocation_target(kind, &slot, id)).1;
        use AuthorityKind::{Jwt, X509};
        for kind in [Jwt, X509] {
            assert_eq!(revocation_target(kind, &slot, "old").unwrap().id, "old");
            assert_eq!(
                text(kind, ""),
                "invalid authority ID: no authority ID provided"
            );
            assert_eq!(
                text(kind, "active"),
                "invalid authority ID: unable to use current authority"
            );
        }
        assert_eq!(
            text(X509, "prepared"),
            "invalid authority ID: only Old local authority can be revoked"
        );
        assert_eq!(
            text(Jwt, "prepared"),
            "invalid authority ID: unable to use a prepared key"
        );
        assert_eq!(
            text(Jwt, "nope"),
            "invalid authority ID: no JWT authority found with provided authority ID"
        );
    }

    #[test]
    fn failed_refused_command_returns_spire_message() {
        let text = |kind, what: &str, refusal| {
            let status = failed(kind, what, &StepFailed::Refused(refusal));
            (status.code(), status.message().to_owned())
        };
        let table = [
            (
                AuthorityKind::X509,
                "failed to taint X.509 authority",
                Refusal::AlreadyTainted,
                "root CA is already tainted",
            ),
            (
                AuthorityKind::Jwt,
                "failed to taint JWT authority",
                Refusal::AlreadyTainted,
                "key is already tainted",
            ),
            (
                AuthorityKind::X509,
                "failed to revoke X.509 authority",
                Refusal::NotTainted,
                "it is not possible to revoke an untainted root CA",
            ),
            (
                AuthorityKind::Jwt,
                "failed to revoke JWT authority",
                Refusal::NotTainted,
                "it is not possible to revoke an untainted key",
            ),
            (
                AuthorityKind::X509,
                "failed to revoke X.509 authority",
                Refusal::NotFound,
                "no root CA found with provided subject key ID",
            ),
        ];
        for (kind, what, refusal, why) in table {
            assert_eq!(
                text(kind, what, refusal),
                (Code::Internal, format!("{what}: {why}"))
            );
        }
        let lost_race = text(
            AuthorityKind::X509,
            "failed to taint X.509 authority",
            Refusal::AuthorityInUse,
        );
        assert_eq!(lost_race.0, Code::Aborted);
    }

    #[test]
    fn states_before_first_activation_is_unavailable() {
        let status = states(&Slot::default()).unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (Code::Unavailable, "server is initializing")
        );
        let [active, prepared, old] = states(&slot(false)).unwrap();
        assert_eq!(active.unwrap().authority_id, "active");
        assert_eq!(prepared, None);
        assert_eq!(old.unwrap().authority_id, "old");
    }
}
