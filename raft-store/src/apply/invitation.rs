//! Invitations. What a joiner gets is created with the rights that the inviter has at that moment.

use std::collections::btree_map::{BTreeMap, Entry};

use super::agent::token_of_agent;
use super::confine::{Confinement, Stop};
use super::{Ruling, execute, origin};
use crate::command::{
    Breach, Command, CreateInvitation, CreateJoinToken, Outcome, RedeemInvitation, Redemption,
    Refusal, RevokeInvitation, Rule,
};
use crate::model::{Invitation, Invited, Lock};
use crate::store::StoreError;
use crate::view::Txn;

pub(super) fn create(txn: &mut Txn<'_>, command: &CreateInvitation) -> Ruling {
    let mut new = command.invitation.clone();
    if new.sha256.len() != 32 || command.ttl < 1 || txn.invitation(&new.sha256)?.is_some() {
        return Ok(Err(Refusal::Malformed));
    }
    if !has_its_object(txn, &new)? {
        return Ok(Err(Refusal::NotFound));
    }
    if new.kind() == Invited::Host {
        new.department = txn
            .departments()?
            .into_iter()
            .find(|d| d.contains(&new.name))
            .map(|d| d.name)
            .unwrap_or_default();
    }
    new.expires_at = txn.now().saturating_add(command.ttl);
    if let Some(inviter) = &new.principal
        && let Some(sign_in) = txn.sign_in(&inviter.sign_in)?
    {
        new.expires_at = new.expires_at.min(sign_in.expires_at);
    }
    new.running_end_ms = txn.running_end_ms(new.expires_at.saturating_sub(txn.now()))?;
    new.invited_on = txn.admin_socket_of;
    let (mut beside, mut of_departments) = (0, 0);
    for other in txn.invitations()? {
        if txn.settled().has_passed(other.expires_at) {
            txn.remove_invitation(&other);
        } else if other.expires_at >= txn.now() {
            beside += usize::from(other.department == new.department);
            of_departments += usize::from(!other.department.is_empty());
        }
    }
    if beside >= Invitation::OF_DEPARTMENT_MAX
        || !new.department.is_empty() && of_departments >= Invitation::OF_DEPARTMENTS_MAX
    {
        return Ok(Err(Refusal::TooManyInvitations));
    }
    txn.put_invitation(&new);
    Ok(Ok(Outcome::default()))
}

/// A repeat by the same joiner succeeds and creates nothing.
pub(super) fn redeem(txn: &mut Txn<'_>, command: &RedeemInvitation) -> Ruling {
    let Some(mut invitation) = txn.invitation(&command.sha256)? else {
        return Ok(Err(Refusal::TokenUnknown));
    };
    if txn
        .time()
        .has_ended(invitation.expires_at, invitation.running_end_ms)
    {
        return Ok(Err(Refusal::TokenExpired));
    }
    if invitation.used_for.contains(&command.used_for) {
        return Ok(Ok(Outcome::default()));
    }
    let mut granted = match (invitation.kind(), command.redemption.clone()) {
        _ if invitation.uses_left() == 0 => return Ok(Err(Refusal::TokenUnknown)),
        (Invited::Server, Some(Redemption::Server(c))) => Command::CreateNodeToken(c),
        (Invited::Host, Some(Redemption::Host(c))) => Command::CreateJoinToken(c),
        (Invited::Department, Some(Redemption::Department(c))) => Command::EnrolDepartment(c),
        (Invited::Admin, Some(Redemption::Admin(c))) => Command::CreateSignIn(c),
        _ => return Ok(Err(Refusal::Malformed)),
    };
    if !txn.closures_of(&invitation.origin())?.is_empty() {
        let breach = Breach::new(Rule::Locked, "", &invitation.name, "");
        return Stop::Breach(breach).outcome().map(Ok);
    }
    record_origin(&mut granted, &invitation);
    let limits = &mut Confinement::of(txn, invitation.principal.as_ref())?;
    let verdict = match invitation.kind() {
        Invited::Admin => limits.check_inviter(&invitation),
        _ => limits
            .check(txn, &granted)
            .and_then(|()| origin::check_lock_stays(txn, limits, &granted)),
    };
    if let Err(stop) = verdict {
        return stop.outcome().map(Ok);
    }
    invitation.used_for.push(command.used_for.clone());
    if let Command::EnrolDepartment(enrolment) = &granted {
        invitation.enrolled = enrolment
            .entries
            .iter()
            .filter_map(|entry| token_of_agent(&entry.parent_path))
            .collect();
    }
    txn.put_invitation(&invitation);
    txn.admin_socket_of = invitation.invited_on;
    execute(txn, limits, &granted)
}

pub(super) fn revoke(txn: &mut Txn<'_>, RevokeInvitation { sha256 }: &RevokeInvitation) -> Ruling {
    if let Some(invitation) = txn.invitation(sha256)? {
        withdraw(txn, &invitation);
    } else if txn.join_token(sha256)?.is_some() {
        txn.remove_join_token(sha256);
    } else if txn.node_token(sha256)?.is_some() {
        txn.remove_node_token(sha256);
    } else {
        return Ok(Err(Refusal::NotFound));
    }
    Ok(Ok(Outcome::default()))
}

/// Revokes all invitations of an inviter whose key may be stolen, and those for a locked person.
pub(super) fn revoke_for_lock(txn: &mut Txn<'_>, lock: &Lock) -> Result<(), StoreError> {
    for invitation in txn.invitations()? {
        if invitation.is_ended_by(lock) {
            withdraw(txn, &invitation);
        }
    }
    Ok(())
}

/// Removes the invitations whose inviter has lost the role, so that they do not return with it.
pub(super) fn remove_unauthorized(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let mut inviters = BTreeMap::new();
    for invitation in txn.invitations()? {
        let Some(inviter) = &invitation.principal else {
            continue;
        };
        let limits = match inviters.entry((inviter.sign_in.clone(), inviter.spiffe_id.clone())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Confinement::of(txn, Some(inviter))?),
        };
        if let Err(Stop::Breach(_)) = limits.check_inviter(&invitation) {
            txn.remove_invitation(&invitation);
        }
    }
    Ok(())
}

/// An enrolment is an origin of its own, and the servers of this cluster cannot be locked.
fn record_origin(granted: &mut Command, invitation: &Invitation) {
    let origin = Some(Box::new(invitation.origin()));
    match granted {
        Command::CreateJoinToken(CreateJoinToken {
            token: Some(token), ..
        }) => token.origin = origin,
        Command::CreateSignIn(c) => {
            c.sign_in.origin = origin;
            c.sign_in.inviter.clone_from(&invitation.inviter);
        }
        _ => {}
    }
}

/// An enrolment outlasts its invitation, unless that is revoked.
fn withdraw(txn: &mut Txn<'_>, invitation: &Invitation) {
    txn.remove_invitation(invitation);
    for sha256 in &invitation.enrolled {
        txn.remove_join_token(sha256);
    }
}

/// Whether the member or department exists that it names.
fn has_its_object(txn: &Txn<'_>, invitation: &Invitation) -> Result<bool, StoreError> {
    let department = &invitation.department;
    Ok(match invitation.kind() {
        Invited::Server => invitation.replaces == 0 || txn.member(invitation.replaces)?.is_some(),
        Invited::Host => true,
        Invited::Department => txn.department(&invitation.name)?.is_some(),
        Invited::Admin => {
            department.is_empty()
                || txn.department(department)?.is_some()
                || txn
                    .department_with_roles()?
                    .is_some_and(|own| own.name == *department)
        }
    })
}
