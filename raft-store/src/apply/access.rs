//! Role bindings and sign-ins.

use super::Ruling;
use super::confine::{Stop, own_path};
use crate::command::{Breach, CreateSignIn, EndSignIns, Outcome, Refusal, Rule};
use crate::model::{Binding, Invitation, LockKind, Role, SignIn};
use crate::view::Txn;

/// Oldest sign-ins that a new one looks at, to remove those that have ended.
const FORGOTTEN_MAX: usize = 256;

pub(super) fn bind(txn: &mut Txn<'_>, binding: &Binding) -> Ruling {
    let (subject, name) = (&binding.subject, &binding.department);
    if subject.is_empty() || subject.contains('\0') || Role::try_from(binding.role).is_err() {
        return Ok(Err(Refusal::Malformed));
    }
    let is_own = txn
        .department_with_roles()?
        .is_some_and(|own| own.name == *name);
    if !name.is_empty() && !is_own && txn.department(name)?.is_none() {
        return Ok(Err(Refusal::NotFound));
    }
    let all = txn.bindings()?;
    if all.contains(binding) {
        return Ok(Ok(Outcome::default()));
    }
    let refuse = |breach| Stop::Breach(breach).outcome().map(Ok);
    if let Some(path) = own_path(txn, subject)?
        && let Some(owner) = txn.departments()?.iter().find(|d| d.contains(path))
        && owner.name != *name
    {
        return refuse(Breach::new(Rule::Subject, &owner.name, subject, ""));
    }
    let beside = all.iter().filter(|other| other.department == *name).count();
    if !name.is_empty() && beside >= Binding::OF_DEPARTMENT_MAX {
        return refuse(Breach::new(
            Rule::Bindings,
            name,
            "",
            Binding::OF_DEPARTMENT_MAX,
        ));
    }
    if all.len() >= Binding::COUNT_MAX {
        return refuse(Breach::new(Rule::Bindings, "", "", Binding::COUNT_MAX));
    }
    txn.put_binding(binding);
    Ok(Ok(Outcome::default()))
}

pub(super) fn unbind(txn: &mut Txn<'_>, binding: &Binding) -> Ruling {
    if binding.subject.starts_with(Invitation::SUBJECT_PREFIX) {
        return unbind_invited(txn, binding);
    }
    if !txn.bindings_of(&binding.subject)?.contains(binding) {
        return Ok(Err(Refusal::NotFound));
    }
    txn.remove_binding(binding);
    Ok(Ok(Outcome::default()))
}

/// The role of an invited person is part of the sign-in.
fn unbind_invited(txn: &mut Txn<'_>, binding: &Binding) -> Ruling {
    let row_keys: Vec<_> = txn
        .sign_ins()?
        .iter()
        .filter(|s| s.is_valid(txn.now()) && s.invited_as.as_ref() == Some(binding))
        .map(SignIn::row_key)
        .collect();
    match row_keys.is_empty() {
        true => Ok(Err(Refusal::NotFound)),
        false => end_sign_ins(
            txn,
            &EndSignIns {
                row_keys,
                may_be_stolen: false,
            },
        ),
    }
}

/// A token works once. The same key may repeat the call, because its response may be lost.
pub(super) fn sign_in(txn: &mut Txn<'_>, command: &CreateSignIn) -> Ruling {
    let (draft, now) = (&command.sign_in, txn.now());
    let digests = [&draft.token_sha256, &draft.key_sha256];
    if digests.iter().any(|digest| digest.len() != 32) || draft.subject.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    if !txn.locks_of(LockKind::Person, &draft.subject)?.is_empty() {
        let breach = Breach::new(Rule::Locked, "", &draft.subject, "");
        return Stop::Breach(breach).outcome().map(Ok);
    }
    // Its record may be gone already.
    if draft.token_expires_at < now {
        return Ok(Err(Refusal::TokenExpired));
    }
    match txn.sign_in(&draft.row_key())? {
        Some(known) if known.key_sha256 == draft.key_sha256 && known.is_valid(now) => {}
        Some(_) => return Ok(Err(Refusal::AlreadyExists)),
        None => {
            txn.forget_sign_ins(FORGOTTEN_MAX)?;
            txn.put_sign_in(&SignIn {
                created_at: now,
                expires_at: now.saturating_add(command.ttl),
                ended: false,
                running_end_ms: txn.running_end_ms(command.ttl)?,
                ..draft.clone()
            });
        }
    }
    Ok(Ok(Outcome::default()))
}

pub(super) fn end_sign_ins(txn: &mut Txn<'_>, command: &EndSignIns) -> Ruling {
    let mut outcome = Outcome::default();
    for row_key in &command.row_keys {
        if let Some(mut sign_in) = txn.sign_in(row_key)?.filter(|known| !known.ended) {
            sign_in.ended = true;
            txn.put_sign_in(&sign_in);
            outcome.removed += 1;
        }
    }
    Ok(Ok(outcome))
}
