//! Invitations, tokens and the sign-ins of guests end with the role of whoever created them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::confine::{Confinement, Stop, Verdict};
use super::invitation;
use crate::command::{Command, Principal, Proposal};
use crate::model::{Creator, Invitation, Lock, LockKind, Person, Right, Rights, SignIn};
use crate::store::StoreError;
use crate::view::{Table, Txn};

/// Valid sign-ins by subject.
#[derive(Default)]
struct SignIns(BTreeMap<String, Vec<SignIn>>);

impl SignIns {
    fn add(&mut self, sign_in: SignIn) {
        self.0
            .entry(sign_in.subject.clone())
            .or_default()
            .push(sign_in);
    }

    fn of(&self, subject: &str) -> &[SignIn] {
        self.0.get(subject).map_or(&[], Vec::as_slice)
    }
}

/// The creator of what this proposal creates.
pub(super) fn of(txn: &Txn<'_>, proposal: &Proposal) -> Result<Option<Box<Creator>>, StoreError> {
    let creates = matches!(
        proposal.command,
        Some(
            Command::CreateInvitation(_)
                | Command::CreateJoinToken(_)
                | Command::CreateNodeToken(_)
                | Command::EnrolDepartment(_)
                | Command::Vouch(_)
        )
    );
    if !creates || !txn.is_upgraded()? {
        return Ok(None);
    }
    let actor = proposal.actor.clone().unwrap_or_default();
    let mut principal = actor.principal.map(|principal| *principal);
    if let Some(principal) = &mut principal {
        principal.person = txn.sign_in(&principal.sign_in)?.map(|sign_in| Person {
            until: sign_in.invited_as.map_or(0, |_| sign_in.expires_at),
            subject: sign_in.subject,
            groups: sign_in.groups,
        });
    }
    Ok(Some(Box::new(Creator {
        id: actor.id,
        principal,
        // The leader accepts a request ID only from the member that it names.
        node_id: proposal.request.map_or(0, |request| request.node),
    })))
}

/// Shortens a lifetime in seconds to the role of the command's creator.
pub(super) fn limit(txn: &Txn<'_>, ttl: i64) -> i64 {
    txn.creator
        .as_ref()
        .map_or(ttl, |creator| creator.limit(ttl, txn.now()))
}

/// The roles that a caller, or the creator of something, has now.
pub(super) fn rights(txn: &Txn<'_>, principal: &Principal) -> Result<Rights, StoreError> {
    let mut valid = SignIns::default();
    if principal.person.is_some() {
        valid_sign_ins(txn)?
            .into_iter()
            .for_each(|sign_in| valid.add(sign_in));
    }
    rights_among(txn, principal, &valid)
}

fn valid_sign_ins(txn: &Txn<'_>) -> Result<Vec<SignIn>, StoreError> {
    let mut all = txn.sign_ins()?;
    all.retain(|sign_in| sign_in.is_valid(txn.now()));
    Ok(all)
}

fn rights_among(
    txn: &Txn<'_>,
    principal: &Principal,
    valid: &SignIns,
) -> Result<Rights, StoreError> {
    let is_locked = |kind, target| Ok::<_, StoreError>(!txn.locks_of(kind, target)?.is_empty());
    let (mut subjects, mut rights) = (Vec::new(), Rights::default());
    if let Some(person) = &principal.person {
        if !is_locked(LockKind::Person, &person.subject)? {
            let own = valid.of(&person.subject);
            // The provider names a person's groups anew at each sign-in.
            let newest = own.iter().max_by_key(|sign_in| sign_in.created_at);
            subjects.clone_from(newest.map_or(&person.groups, |sign_in| &sign_in.groups));
            subjects.push(person.subject.clone());
            rights
                .0
                .extend(own.iter().filter_map(|sign_in| sign_in.invited_as.clone()));
        }
    } else if principal.sign_in.is_empty() {
        if !is_locked(LockKind::Id, &principal.spiffe_id)? {
            subjects.push(principal.spiffe_id.clone());
        }
    } else if let Some(sign_in) = txn
        .sign_in(&principal.sign_in)?
        .filter(|s| s.is_valid(txn.now()))
    {
        subjects.extend(sign_in.subjects().map(str::to_owned));
        rights.0.extend(sign_in.invited_as);
    }
    for subject in &subjects {
        rights.0.extend(txn.bindings_of(subject)?);
    }
    Ok(rights)
}

/// After a command that may have ended a role, deletes what has depended on it, so that it does not return with
/// the role.
pub(super) fn end_unauthorized(
    txn: &mut Txn<'_>,
    caller: Option<&Principal>,
    command: &Command,
) -> Result<(), StoreError> {
    let may_end_roles = match command {
        Command::Unbind(_)
        | Command::EndSignIns(_)
        | Command::ApplySet(_)
        | Command::SetLocks(_)
        | Command::ChangeLocks(_) => true,
        Command::CreateSignIn(c) => c.sign_in.subject.starts_with("user:") && txn.is_upgraded()?,
        _ => false,
    };
    if !may_end_roles {
        return Ok(());
    }
    let is_upgraded = txn.is_upgraded()?;
    let tables = [Table::Bindings, Table::SignIns, Table::Locks];
    if is_upgraded && !tables.into_iter().any(|table| txn.has_written(table)) {
        return Ok(());
    }
    let mut valid = SignIns::default();
    if is_upgraded {
        let stolen = match command {
            Command::EndSignIns(c) if c.may_be_stolen => BTreeSet::from_iter(&c.row_keys),
            _ => BTreeSet::new(),
        };
        let is_stolen =
            |principal: Option<&Principal>| principal.is_some_and(|p| stolen.contains(&p.sign_in));
        let mut spared = None;
        if !stolen.is_empty() {
            // Whoever shuts a thief out must be able to finish that.
            spared = caller.map(|caller| caller.sign_in.as_slice());
            end_created_by(txn, |_, principal| is_stolen(principal))?;
        }
        valid = end_guests(txn, spared, is_stolen)?;
    }

    let mut known = BTreeMap::new();
    let mut is_refused =
        |txn: &Txn<'_>, principal: &Principal, check: &dyn Fn(&Confinement) -> Verdict| {
            let key = (
                principal.sign_in.clone(),
                principal.spiffe_id.clone(),
                principal.person.is_some(),
            );
            let limits = match known.entry(key) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Confinement::with_rights(
                    txn,
                    principal,
                    rights_among(txn, principal, &valid)?,
                )?),
            };
            Ok::<_, StoreError>(matches!(check(limits), Err(Stop::Breach(_))))
        };
    for invitation in txn.invitations()? {
        if let Some(inviter) = &invitation.principal
            && is_refused(txn, inviter, &|limits| limits.check_inviter(&invitation))?
        {
            txn.remove_invitation(&invitation)?;
        }
    }
    if !is_upgraded {
        return Ok(());
    }
    for token in txn.join_tokens()? {
        let department = token
            .enrolled_department()
            .is_none()
            .then_some(token.department.as_str());
        if let Some(creator) = token
            .creator
            .as_ref()
            .and_then(|creator| creator.principal.as_ref())
            && is_refused(txn, creator, &|limits| {
                limits.check_token_creator(department)
            })?
        {
            txn.remove_join_token(&token.sha256)?;
        }
    }
    for token in txn.node_tokens()? {
        if let Some(creator) = token
            .creator
            .as_ref()
            .and_then(|creator| creator.principal.as_ref())
            && is_refused(txn, creator, &|limits| limits.check_token_creator(None))?
        {
            txn.remove_node_token(&token.sha256);
        }
    }
    Ok(())
}

/// Ends the guests that no chain of inviters connects to a role of its own, and returns the sign-ins that stay. So
/// two guests cannot keep each other by inviting one another.
fn end_guests(
    txn: &mut Txn<'_>,
    spared: Option<&[u8]>,
    is_stolen: impl Fn(Option<&Principal>) -> bool,
) -> Result<SignIns, StoreError> {
    let (mut valid, mut open) = (SignIns::default(), valid_sign_ins(txn)?);
    loop {
        let (count, mut rest) = (open.len(), Vec::new());
        for sign_in in open {
            let is_backed = match (&sign_in.inviter_principal, &sign_in.invited_as) {
                (Some(inviter), Some(role)) => {
                    !is_stolen(Some(inviter))
                        && rights_among(txn, inviter, &valid)?
                            .within(Right::Administer, &role.department)
                }
                _ => true,
            };
            match is_backed {
                true => valid.add(sign_in),
                false => rest.push(sign_in),
            }
        }
        open = rest;
        if open.len() < count {
            continue;
        }
        let Some(caller) = open
            .iter_mut()
            .find(|sign_in| spared == Some(&sign_in.row_key()))
        else {
            break;
        };
        caller.inviter_principal = None;
        txn.put_sign_in(caller);
    }
    for sign_in in open {
        txn.put_sign_in(&SignIn {
            ended: true,
            ..sign_in
        });
    }
    Ok(valid)
}

/// Ends what the targets of new locks and rekeys have created, and the invitations for locked people.
pub(super) fn end_for_locks(txn: &mut Txn<'_>, locks: &[Lock]) -> Result<(), StoreError> {
    if locks.is_empty() {
        return Ok(());
    }
    for invitation in txn.invitations()? {
        if locks
            .iter()
            .any(|lock| Invitation::is_ended_by(&invitation, lock))
        {
            invitation::withdraw(txn, &invitation)?;
        }
    }
    if !txn.is_upgraded()? {
        return Ok(());
    }
    let targets = BTreeSet::from_iter(locks.iter().map(|lock| lock.target.as_str()));
    end_created_by(txn, |id, _| targets.contains(id))?;
    for sign_in in valid_sign_ins(txn)? {
        if targets.contains(sign_in.inviter.as_str())
            && locks
                .iter()
                .any(|lock| lock.kind() != LockKind::Rekey && lock.target == sign_in.inviter)
        {
            txn.put_sign_in(&SignIn {
                ended: true,
                ..sign_in
            });
        }
    }
    Ok(())
}

/// Deletes the invitations and tokens of the selected creators.
fn end_created_by(
    txn: &mut Txn<'_>,
    is_meant: impl Fn(&str, Option<&Principal>) -> bool,
) -> Result<(), StoreError> {
    let has =
        |creator: Option<&Creator>| creator.is_some_and(|c| is_meant(&c.id, c.principal.as_ref()));
    for invitation in txn.invitations()? {
        if is_meant(&invitation.inviter, invitation.principal.as_ref()) {
            invitation::withdraw(txn, &invitation)?;
        }
    }
    for token in txn.join_tokens()? {
        if has(token.creator.as_deref()) {
            txn.remove_join_token(&token.sha256)?;
        }
    }
    for token in txn.node_tokens()? {
        if has(token.creator.as_deref()) {
            txn.remove_node_token(&token.sha256);
        }
    }
    Ok(())
}
