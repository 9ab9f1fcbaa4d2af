//! Keeps a locked or banned host from joining again under another agent ID.

use super::agent::{ALIAS_SCAN, token_of_agent};
use super::confine::{Confinement, Verdict};
use super::lock;
use crate::command::{AttestAgent, Breach, Command, EnrolDepartment, Rule};
use crate::model::{
    Agent, ClosedOrigin, Entry, Invitation, Invited, JoinToken, Lock, LockKind, LockOwner, Origin,
    OriginKind,
};
use crate::store::StoreError;
use crate::view::Txn;

/// The origin of all tokens of an enrolment. It is named after the first one.
pub(super) fn of_enrolment(command: &EnrolDepartment) -> Option<Box<Origin>> {
    command
        .entries
        .first()
        .and_then(|entry| token_of_agent(&entry.parent_path))
        .map(|sha256| format!("{}/{}", command.name, Invitation::id_of(&sha256)))
        .map(|id| Box::new(Origin::new(OriginKind::Enrolment, id)))
}

/// Whether a lock or ban refuses this attestation because of its origin.
pub(super) fn is_closed(
    txn: &Txn<'_>,
    origin: &Origin,
    command: &AttestAgent,
    known: Option<&Agent>,
) -> Result<bool, StoreError> {
    if known.is_some_and(|agent| agent.is_renewed_by(origin, txn.now())) {
        return Ok(false);
    }
    let closures = txn.closures_of(origin)?;
    if closures.is_empty() {
        return Ok(false);
    }
    let agent = Agent {
        path: command.path.clone(),
        selectors: command.selectors.clone(),
        ..Agent::default()
    };
    let departments = txn.departments()?;
    let owner = agent.owner(departments.iter());
    Ok(closures.iter().any(|closed| closed.refuses(owner)))
}

/// What a new lock closes.
pub(super) fn closed_by(
    txn: &Txn<'_>,
    new: &Lock,
    owner: LockOwner,
) -> Result<Vec<Origin>, StoreError> {
    if new.kind() != LockKind::Host {
        return Ok(Vec::new());
    }
    let (Some(agent), Some(cluster)) = (lock::agent(txn, new)?, txn.cluster()?) else {
        return Ok(Vec::new());
    };
    let mut entries = txn.entries_of_parent(&agent.path, ALIAS_SCAN)?;
    entries.sort_by_key(|entry| entry.sequence);
    let open_enrolment = unused_enrolment_tokens(txn, &entries)?
        .into_iter()
        .find_map(|token| token.origin.map(|origin| *origin));
    Ok(agent.closed_by_lock(
        owner,
        &cluster.trust_domain,
        &entries,
        open_enrolment,
        cluster.is_upgraded(),
    ))
}

/// Closes the origin of a banned agent. A department's server would use a spare token of its enrolment by itself,
/// also after an eviction, so those are deleted.
pub(super) fn close_for_ban(
    txn: &mut Txn<'_>,
    limits: &Confinement,
    agent: &Agent,
) -> Result<(), StoreError> {
    // The platform may have assigned a host of its own invitation to the caller's department.
    let is_within_rights = |closed: &ClosedOrigin| {
        closed.origin.kind() != OriginKind::Invitation
            || !agent.department.is_empty()
            || limits.responds_everywhere()
    };
    if let Some(closed) = ClosedOrigin::of_ban(agent, txn.is_upgraded()?).filter(is_within_rights) {
        let department = agent.owner(txn.departments()?.iter()).to_owned();
        txn.close_origin(&ClosedOrigin {
            department,
            ..closed
        });
    }
    let entries = txn.entries_of_parent(&agent.path, ALIAS_SCAN)?;
    for token in unused_enrolment_tokens(txn, &entries)? {
        txn.remove_join_token(&token.sha256)?;
    }
    Ok(())
}

/// Only a caller who could lift the platform's lock of a host may evict it, or give its name to a new host.
pub(super) fn check_lock_stays(txn: &Txn<'_>, limits: &Confinement, command: &Command) -> Verdict {
    let check_host = |agent_path: &str, name: &str| -> Verdict {
        let is_beyond_rights =
            |lock: &Lock| lock.owner() == LockOwner::Platform && limits.check_lift(lock).is_err();
        if lock::of_host(txn, agent_path)?.iter().any(is_beyond_rights) {
            return Err(
                Breach::new(Rule::LockOwner, "", name, LockOwner::Platform.as_str()).into(),
            );
        }
        Ok(())
    };
    let check_name = |name: &str| -> Verdict {
        let closures = match txn.is_upgraded()? {
            true => txn.name_holders(name, "")?.locks().cloned().collect(),
            false => txn.closures_of(&Origin::new(OriginKind::HostName, name))?,
        };
        closures
            .iter()
            .try_for_each(|closed| check_host(&closed.agent_path, name))
    };
    match command {
        Command::SetHostGroup(c) if c.is_group => check_name(&c.path),
        Command::DeleteAgent(c) => check_host(&c.path, &c.path),
        Command::CreateJoinToken(c) => c
            .alias
            .iter()
            .try_for_each(|alias| check_name(&alias.spiffe_path)),
        Command::CreateInvitation(c) if c.invitation.kind() == Invited::Host => {
            check_name(&c.invitation.name)
        }
        _ => Ok(()),
    }
}

/// If the entries of an agent make it a department's server: the unused tokens for that department's servers.
fn unused_enrolment_tokens(txn: &Txn<'_>, entries: &[Entry]) -> Result<Vec<JoinToken>, StoreError> {
    let mut tokens = Vec::new();
    for department in txn.departments()? {
        if !entries
            .iter()
            .any(|entry| entry.downstream && entry.spiffe_path == department.server_path())
        {
            continue;
        }
        for id in &department.enrolled {
            if let Some(sha256) = txn
                .entry(id)?
                .and_then(|entry| token_of_agent(&entry.parent_path))
            {
                tokens.extend(txn.join_token(&sha256)?);
            }
        }
    }
    Ok(tokens)
}
