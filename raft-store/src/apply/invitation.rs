//! Invitations. What a joiner gets is created with the rights that the inviter has at that moment.

use super::agent::token_of_agent;
use super::confine::{Confinement, Stop};
use super::{Ruling, creator, execute, origin};
use crate::command::{
    Breach, Command, CreateInvitation, CreateJoinToken, Outcome, RedeemInvitation, Redemption,
    Refusal, RevokeInvitation, Rule,
};
use crate::model::{Invitation, Invited, Naming, Origin};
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
    new.expires_at = txn.now().saturating_add(creator::limit(txn, command.ttl));
    if let Some(creator) = &txn.creator {
        new.principal = creator.principal.clone().or(new.principal);
        new.created_on = creator.node_id;
    } else if let Some(inviter) = &new.principal
        && let Some(sign_in) = txn.sign_in(&inviter.sign_in)?
    {
        new.expires_at = new.expires_at.min(sign_in.expires_at);
    }
    if new.kind() == Invited::Host
        && new.naming() != Naming::Shared
        && let Err(refusal) = txn
            .name_holders(&new.name, "")?
            .check_invitation(new.naming())
    {
        return Ok(Err(refusal));
    }
    new.running_end_ms = txn.running_end_ms(new.expires_at.saturating_sub(txn.now()))?;
    new.invited_on = txn.admin_socket_of;
    let (mut beside, mut of_departments) = (0, 0);
    for other in txn.invitations()? {
        if txn.settled().has_passed(other.expires_at) {
            txn.remove_invitation(&other)?;
        } else if other.expires_at >= txn.now() {
            // Its group has no record until the first host has joined.
            if other.naming() == Naming::Group
                && new.naming() == Naming::Single
                && other.name == new.name
            {
                new.set_naming(Naming::Group);
            }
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
    txn.creator = txn.is_upgraded()?.then(|| Box::new(invitation.creator()));
    complete(txn, &mut granted, &invitation);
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
        withdraw(txn, &invitation)?;
    } else if let Some(token) = txn.join_token(sha256)? {
        txn.remove_join_token(sha256)?;
        if let Some(origin) = &token.origin
            && token.enrolled_department().is_some()
            && txn.is_upgraded()?
        {
            end(txn, origin)?;
        }
    } else if txn.node_token(sha256)?.is_some() {
        txn.remove_node_token(sha256);
    } else {
        return Ok(Err(Refusal::NotFound));
    }
    Ok(Ok(Outcome::default()))
}

/// Adds what the invitation decides. An enrolment is an origin of its own.
fn complete(txn: &Txn<'_>, granted: &mut Command, invitation: &Invitation) {
    let origin = Some(Box::new(invitation.origin()));
    match granted {
        Command::CreateJoinToken(CreateJoinToken {
            token: Some(token), ..
        }) => {
            token.origin = origin;
            if let Some(claim) = &mut token.name {
                claim.set_naming(invitation.naming_of_host());
            }
        }
        Command::EnrolDepartment(c) => c.replaces = invitation.naming() == Naming::Replacement,
        Command::CreateSignIn(c) => {
            c.ttl = creator::limit(txn, c.ttl);
            c.sign_in.origin = origin;
            c.sign_in.inviter.clone_from(&invitation.inviter);
            let inviter = txn
                .creator
                .as_ref()
                .and_then(|creator| creator.principal.clone());
            // One from an older version names only a sign-in, which the guest may outlast.
            c.sign_in.inviter_principal = inviter
                .filter(|p| p.person.is_some() || p.sign_in.is_empty())
                .map(Box::new);
        }
        _ => {}
    }
}

/// An enrolment outlasts its invitation, unless that is revoked.
pub(super) fn withdraw(txn: &mut Txn<'_>, invitation: &Invitation) -> Result<(), StoreError> {
    txn.remove_invitation(invitation)?;
    invitation
        .enrolled
        .iter()
        .try_for_each(|sha256| txn.remove_join_token(sha256))
}

/// Removes the invitation and the unused join tokens of an origin.
pub(super) fn end(txn: &mut Txn<'_>, origin: &Origin) -> Result<(), StoreError> {
    for invitation in txn.invitations()? {
        if invitation.origin() == *origin {
            txn.remove_invitation(&invitation)?;
        }
    }
    for token in txn.join_tokens()? {
        if token.origin.as_deref() == Some(origin) {
            txn.remove_join_token(&token.sha256)?;
        }
    }
    Ok(())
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
