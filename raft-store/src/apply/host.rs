//! The names of hosts, and the identities that hosts may still hold.

use std::sync::Arc;

use super::agent::{self, token_of_parent};
use super::{Ruling, invitation};
use crate::command::{
    AgentPath, AttestAgent, Outcome, PruneFormerEntries, Refusal, SetHostGroup, SetPresence,
};
use crate::feed::ChangeKind;
use crate::model::{
    Agent, Entry, FormerEntry, Invited, Lock, NameClaim, Naming, OriginKind, Selector,
};
use crate::store::StoreError;
use crate::view::{Similarity, Txn};

/// Gives an attesting agent the name that its token claims, and evicts the host that it replaces.
pub(super) fn take_name(txn: &mut Txn<'_>, claim: &NameClaim, command: &AttestAgent) -> Ruling {
    let Some(alias) = txn.entry(&claim.alias_id)?.filter(Entry::is_automatic) else {
        return Ok(Ok(Outcome::default()));
    };
    let holders = txn.name_holders(&alias.spiffe_path, &command.path)?;
    let mut replaced = match holders.admit(claim) {
        Ok(host) => host.map(|host| host.path.clone()),
        Err(refusal) => return Ok(Err(refusal)),
    };
    let is_asked_for = match claim.naming() {
        Naming::Group => true,
        Naming::Shared => holders.single().is_some(),
        Naming::Single | Naming::Replacement => false,
    };
    if is_asked_for && !holders.is_group() {
        txn.set_host_group(&alias.spiffe_path, true);
    }
    // A member of a group that joins again leaves no second record, whose key may still be on its disk.
    if holders.is_group()
        && let Some(former) = txn.agent(&claim.former_agent)?
        && !former.is_banned()
        && !former.machine.is_empty()
        && former.machine == claim.machine
    {
        replaced = Some(former.path);
    }
    if let Some(path) = replaced {
        let _ = agent::delete(txn, &AgentPath { path })?;
    }
    if claim.naming() == Naming::Replacement {
        spend_replacements(txn, &alias.spiffe_path)?;
    }
    if alias.parent_path != command.path.as_str() {
        reveal(txn, &alias, &command.path)?;
    }
    Ok(Ok(Outcome::default()))
}

/// The other invitations and tokens were meant for the same replacement, so they must not evict the new host.
fn spend_replacements(txn: &mut Txn<'_>, name: &str) -> Result<(), StoreError> {
    for mut invitation in txn.invitations()? {
        if invitation.kind() == Invited::Host
            && invitation.name == name
            && invitation.naming() == Naming::Replacement
        {
            invitation.set_naming(Naming::Single);
            txn.put_invitation(&invitation);
        }
    }
    for alias in txn.entries_named(name)? {
        if let Some(sha256) = token_of_parent(&alias.parent_path)
            && let Some(mut token) = txn.join_token(&sha256)?
            && let Some(claim) = token
                .name
                .as_mut()
                .filter(|claim| claim.naming() == Naming::Replacement)
        {
            claim.set_naming(Naming::Single);
            txn.put_join_token(&token);
        }
    }
    Ok(())
}

/// The token is no secret any more, so its alias gets the agent ID that SPIRE would show.
fn reveal(txn: &mut Txn<'_>, hidden: &Entry, agent_path: &str) -> Result<(), StoreError> {
    let trust_domain = txn.cluster()?.map_or("", |cluster| &cluster.trust_domain);
    let selector = Selector {
        kind: "spiffe_id".to_owned(),
        value: format!("spiffe://{trust_domain}{agent_path}"),
    };
    let alias = Entry {
        parent_path: agent_path.into(),
        selectors: vec![selector].into(),
        ..hidden.clone()
    };
    match txn.similar_entry(&alias, &Similarity::of(&alias))? {
        Some(_) => txn.remove_entry(hidden),
        None => txn.replace_entry(hidden, &alias),
    }
    Ok(())
}

/// Ends the invitations and tokens for the name that a new lock closes.
pub(super) fn end_invitations(txn: &mut Txn<'_>, lock: &Lock) -> Result<(), StoreError> {
    for name in lock
        .closed
        .iter()
        .filter(|origin| origin.kind() == OriginKind::HostName)
    {
        if !txn.is_upgraded()? || txn.name_holders(&name.id, "")?.locks().next().is_none() {
            continue;
        }
        for invitation in txn.invitations()? {
            if invitation.kind() == Invited::Host && invitation.name == name.id {
                invitation::withdraw(txn, &invitation)?;
            }
        }
        for alias in txn.entries_named(&name.id)? {
            if let Some(sha256) =
                token_of_parent(&alias.parent_path).filter(|_| alias.is_automatic())
            {
                txn.remove_join_token(&sha256)?;
            }
        }
    }
    Ok(())
}

/// Only a name that is in use becomes a group here, so that the number of groups follows that of hosts.
pub(super) fn set_group(txn: &mut Txn<'_>, command: &SetHostGroup) -> Ruling {
    let holders = txn.name_holders(&command.path, "")?;
    if !holders.is_confirmed_group && holders.hosts.is_empty() && holders.closures.is_empty() {
        return Ok(Err(Refusal::NotFound));
    }
    txn.set_host_group(&command.path, command.is_group);
    Ok(Ok(Outcome::default()))
}

pub(super) fn set_presence(txn: &mut Txn<'_>, command: &SetPresence) -> Ruling {
    for sequence in &command.sequences {
        if let Some(mut agent) = txn.agent_by_sequence(*sequence)?
            && agent.presence() != command.presence()
        {
            agent.set_presence(command.presence());
            txn.put_agent(&agent);
        }
    }
    Ok(Ok(Outcome::default()))
}

/// Records what the entries issued that the command has deleted, moved or given a shorter lifetime.
pub(super) fn remember_entries(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let changed: Vec<Arc<Entry>> = txn
        .changes()
        .filter_map(|change| match change {
            ChangeKind::EntryRemoved(before)
            | ChangeKind::EntrySet {
                before: Some(before),
                ..
            } => Some(Arc::clone(before)),
            _ => None,
        })
        .collect();
    if changed.is_empty() || !txn.is_upgraded()? {
        return Ok(());
    }
    for before in changed {
        let is_same = |entry: Entry| {
            entry.parent_path == before.parent_path
                && FormerEntry::of(&entry, 0) == FormerEntry::of(&before, 0)
        };
        let has_no_host = before.parent_path.starts_with(Agent::JOIN_TOKEN_PATH)
            && txn.agent(&before.parent_path)?.is_none();
        if !has_no_host && !txn.entry(&before.id)?.is_some_and(is_same) {
            txn.put_former_entry(&before);
        }
    }
    Ok(())
}

pub(super) fn prune_former_entries(txn: &mut Txn<'_>, command: &PruneFormerEntries) -> Ruling {
    for key in &command.keys {
        txn.remove_former_entry(key);
    }
    Ok(Ok(Outcome::default()))
}
