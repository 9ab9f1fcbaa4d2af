//! Shuts out stolen servers. The rotation that they need waits until they cannot get its keys.

use super::confine::Verdict;
use super::rotation::{add_missing, end_access};
use super::{Ruling, member};
use crate::command::{
    Actor, BeginRotation, ChangeMembers, Command, Outcome, Refusal, RemoveStolenMember,
    ReportStolenServer,
};
use crate::model::{
    Agent, DownstreamMember, FormerAddress, Invited, Member, MemberRole, OwedRotation,
    RotationReason, Rotations,
};
use crate::store::StoreError;
use crate::view::Txn;

/// Keeps the thief from deciding about the servers that a rotation holds back, and from taking its steps by hand.
pub(super) fn check_caller(txn: &Txn<'_>, actor: Option<&Actor>, command: &Command) -> Verdict {
    // Parts of the server have no method.
    let Some(caller) = actor.filter(|actor| !actor.method.is_empty()) else {
        return Ok(());
    };
    let is_about_servers = is_about_servers(command);
    let needs_decider = is_about_servers || changes_authorities(command) || caller.is_local();
    if !needs_decider || !txn.is_upgraded()? {
        return Ok(());
    }
    let all = txn.rotations()?;
    // The leader takes the steps of a rotation in the name of its caller, and may be held back itself. A person's own
    // steps differ from these in the method.
    let is_step = match command {
        Command::BeginRotation(c) if all.owed.as_ref().is_some_and(|owed| owed.begin == *c) => true,
        _ => !is_about_servers && all.open().is_some_and(|open| open.actor.as_ref() == actor),
    };
    if is_step || !all.is_theft_unresolved() {
        return Ok(());
    }
    let members = txn.members()?;
    Ok(all.check_decider(&Vec::from_iter(&members), txn.admin_socket_of, caller)?)
}

fn is_about_servers(command: &Command) -> bool {
    match command {
        Command::RemoveStolenMember(_)
        | Command::ReportStolenServer(_)
        | Command::ChangeMembers(_)
        | Command::CreateNodeToken(_) => true,
        Command::CreateInvitation(c) => c.invitation.kind() == Invited::Server,
        // A command with any reason can force the open rotation, or take its place. Only the leader follows removals.
        Command::BeginRotation(c) => c.reason() != RotationReason::Removal,
        _ => false,
    }
}

/// Whether the command changes which keys sign or are trusted, or which servers have them.
fn changes_authorities(command: &Command) -> bool {
    match command {
        Command::BeginKey(_)
        | Command::SetSigningRequest(_)
        | Command::CertifyAuthority(_)
        | Command::ActivateAuthority(_)
        | Command::ReplaceAuthority(_)
        | Command::TaintAuthority(_)
        | Command::RevokeAuthority(_)
        | Command::SetAuthorityScope(_)
        | Command::SetIssuanceMode(_) => true,
        // Downstream servers must be able to replace the keys that they have published.
        Command::AppendBundle(c) => c.authorities.iter().any(|key| key.publisher.is_empty()),
        _ => false,
    }
}

/// Call it before a member gets another address for agents.
pub(super) fn note_move(txn: &mut Txn<'_>, member: &Member) -> Result<(), StoreError> {
    if txn.is_upgraded()? && !member.api_address.is_empty() {
        let mut all = txn.rotations()?;
        all.add_former_address(FormerAddress::of(member));
        txn.put_rotations(&all);
    }
    Ok(())
}

/// A repeat by the same caller only confirms members.
pub(super) fn remove_member(txn: &mut Txn<'_>, command: &RemoveStolenMember) -> Ruling {
    let mut all = txn.rotations()?;
    let (called, reporter) = (txn.admin_socket_of, command.rotation.actor.as_ref());
    if all.is_reported_by(command.node_id, called, reporter) {
        if all.owed.is_some() {
            owe(&mut all, &command.rotation);
            txn.put_rotations(&all);
        }
        return Ok(Ok(Outcome::default()));
    }
    if let Some(mut stolen) = txn.member(command.node_id)? {
        stolen.is_disk_safe = false;
        txn.put_member(&stolen);
        let removal = ChangeMembers {
            remove: vec![command.node_id],
            allow_even: true,
            ..ChangeMembers::default()
        };
        if stolen.wanted() != MemberRole::Leaving
            && let Err(refusal) = member::change(txn, &removal)?
        {
            return Ok(Err(refusal));
        }
    }
    let caller = reporter.and_then(|actor| actor.principal.as_ref());
    end_access(txn, caller.map_or(&[], |caller| &caller.sign_in))?;
    let mut all = txn.rotations()?;
    all.add_report(command.node_id, called, reporter);
    if !command.secret_sha256.is_empty() {
        add_missing(
            &mut all.stolen_secrets,
            std::slice::from_ref(&command.secret_sha256),
        );
        all.stolen_secrets.drain(
            ..all
                .stolen_secrets
                .len()
                .saturating_sub(Rotations::STOLEN_MAX),
        );
    }
    let owed = owe(&mut all, &command.rotation);
    add_missing(&mut owed.node_ids, &[command.node_id]);
    owed.awaits_pin |= command.knew_pin;
    txn.put_rotations(&all);
    Ok(Ok(Outcome::default()))
}

/// A repeat only confirms servers, and updates the rotation that is owed.
pub(super) fn report_server(txn: &mut Txn<'_>, command: &ReportStolenServer) -> Ruling {
    let Some(stolen) = txn.agent(&command.stolen)?.filter(Agent::is_banned) else {
        return Ok(Err(Refusal::NotFound));
    };
    if !stolen
        .member
        .as_ref()
        .is_some_and(|member| member.is_stolen)
    {
        change(txn, &stolen.path, |member| member.is_stolen = true)?;
        for path in &command.unconfirmed {
            change(txn, path, |member| member.is_unconfirmed = true)?;
        }
        if let Some(rotation) = &command.rotation {
            let mut all = txn.rotations()?;
            add_missing(&mut owe(&mut all, rotation).agent_paths, &[stolen.path]);
            txn.put_rotations(&all);
        }
    } else if let Some(rotation) = &command.rotation {
        let mut all = txn.rotations()?;
        if all.owed.is_some() {
            owe(&mut all, rotation);
            txn.put_rotations(&all);
        }
    }
    change(txn, &command.stolen, |member| {
        member.force_after = command.force_after.or(member.force_after);
    })?;
    for path in &command.confirmed {
        change(txn, path, |member| member.is_unconfirmed = false)?;
    }
    // The streams to departments follow this.
    txn.changed(crate::feed::ChangeKind::DepartmentsChanged);
    Ok(Ok(Outcome::default()))
}

/// A server that has not said which node it is gets a record without one.
fn change(
    txn: &mut Txn<'_>,
    path: &str,
    change: impl FnOnce(&mut DownstreamMember),
) -> Result<(), StoreError> {
    if let Some(mut agent) = txn.agent(path)? {
        change(agent.member.get_or_insert_default());
        txn.put_agent(&agent);
    }
    Ok(())
}

/// The latest command says which members are confirmed.
fn owe<'a>(all: &'a mut Rotations, begin: &BeginRotation) -> &'a mut OwedRotation {
    let owed = all.owed.get_or_insert_default();
    let earlier = std::mem::replace(&mut owed.begin, begin.clone());
    add_missing(&mut owed.begin.downstream, &earlier.downstream);
    owed.begin.force_after = begin.force_after.or(earlier.force_after);
    owed.begin.is_owed = true;
    owed
}
