//! Agents that return after their SVID has expired.

use super::Ruling;
use super::agent::{make_current, renew, token_of_agent};
use crate::command::{
    NoteDownstreamMember, Outcome, Refusal, RegisterLastingKey, ReturnAgent, SetReturnWindow,
};
use crate::model::{ChildStanding, DownstreamMember};
use crate::store::StoreError;
use crate::view::Txn;

/// The new SVID is pending, so the last key works again if the response is lost.
pub(super) fn return_agent(txn: &mut Txn<'_>, command: &ReturnAgent) -> Ruling {
    let (Some(agent), Some(cluster)) = (txn.agent(&command.renewal.path)?, txn.cluster()?) else {
        return Ok(Err(Refusal::ReturnKeyUnknown));
    };
    let entry = match &agent.member {
        Some(member) => txn.entry(&member.entry_id)?,
        None => None,
    };
    if let Err(refusal) = agent.check_return(&command.proof, cluster, entry.as_ref(), txn.now()) {
        return Ok(Err(refusal));
    }
    // The proof counts as the first use of a pending SVID. Otherwise a few lost responses would push
    // the only key that the agent has out of the list.
    let key = &command.proof.key_sha256;
    let proven = agent
        .pending
        .iter()
        .position(|svid| svid.return_key == *key && svid.serial != agent.serial);
    if let Some(index) = proven.filter(|_| agent.return_key != *key) {
        make_current(txn, agent, index);
    }
    renew(txn, &command.renewal)
}

/// Only once, and not by an SVID that a restored state merely cannot rule out.
pub(super) fn register_key(txn: &mut Txn<'_>, command: &RegisterLastingKey) -> Ruling {
    let Some(mut agent) = txn
        .agent(&command.path)?
        .filter(|agent| agent.may_use(&command.caller_serial))
    else {
        return Ok(Err(Refusal::NotFound));
    };
    if command.key_sha256.len() != 32 || command.caller_serial.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    if agent.is_banned() {
        return Ok(Err(Refusal::AgentBanned));
    }
    if agent.lasting_key.is_empty() {
        agent.lasting_key.clone_from(&command.key_sha256);
        txn.put_agent(&agent);
    } else if agent.lasting_key != command.key_sha256 {
        return Ok(Err(Refusal::AlreadyExists));
    }
    Ok(Ok(Outcome::default()))
}

pub(super) fn allow(txn: &mut Txn<'_>) -> Ruling {
    txn.change_cluster(|cluster| {
        if let Some(past) = cluster.past_epochs.last_mut() {
            past.returns_allowed = true;
        }
    })?;
    Ok(Ok(Outcome::default()))
}

/// Also for the nodes that have not used their join token yet.
pub(super) fn set_window(txn: &mut Txn<'_>, command: &SetReturnWindow) -> Ruling {
    let Some(department) = txn.department(&command.department)? else {
        return Ok(Err(Refusal::NotFound));
    };
    for id in &department.enrolled {
        let Some(entry) = txn
            .entry(id)?
            .filter(|entry| entry.spiffe_path == department.server_path())
        else {
            continue;
        };
        if let Some(mut agent) = txn.agent(&entry.parent_path)? {
            agent.return_within = Some(command.seconds);
            txn.put_agent(&agent);
        } else if let Some(sha256) = token_of_agent(&entry.parent_path)
            && let Some(mut token) = txn.join_token(&sha256)?
        {
            token.return_within = Some(command.seconds);
            txn.put_join_token(&token);
        }
    }
    Ok(Ok(Outcome::default()))
}

pub(super) fn note_member(txn: &mut Txn<'_>, command: &NoteDownstreamMember) -> Ruling {
    let Some(mut agent) = txn.agent(&command.path)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let new = &command.member;
    let is_accepted = match agent.member.as_deref() {
        // The nodes from before a restore count again if their cluster does.
        Some(known) if known.is(new) => {
            !known.removed
                || !known.refused
                    && !new.removed
                    && standing(txn, new)? == Some(ChildStanding::Current)
        }
        _ if new.removed => false,
        // Otherwise a node could escape its removal under another ID.
        Some(known) if !agent.can_reattest && known.node_id != 0 => {
            let is_survivor = command.past_cluster_ids.contains(&known.cluster_id)
                && !(known.refused || known.is_stolen || known.is_unconfirmed || agent.is_banned());
            match is_survivor.then(|| standing(txn, new)).transpose()? {
                Some(Some(ChildStanding::Current)) => true,
                // The record stays with the original until this cluster counts, because it may be a copy.
                Some(_) => return Ok(Err(Refusal::Conflict)),
                None => false,
            }
        }
        _ => true,
    };
    if is_accepted {
        let known = agent.member.take().unwrap_or_default();
        agent.member = Some(Box::new(DownstreamMember {
            vouched_by: known.vouched_by,
            is_stolen: known.is_stolen,
            is_unconfirmed: known.is_unconfirmed,
            force_after: known.force_after,
            ..new.clone()
        }));
        txn.put_agent(&agent);
    }
    Ok(Ok(Outcome::default()))
}

/// That of the node's cluster; `None` if it has not reported, or before this version's feature level.
fn standing(txn: &Txn<'_>, member: &DownstreamMember) -> Result<Option<ChildStanding>, StoreError> {
    let Some(entry) = txn.entry(&member.entry_id)? else {
        return Ok(None);
    };
    let (child, is_upgraded) = (
        txn.child(&entry.spiffe_path, &member.cluster_id)?,
        txn.is_upgraded()?,
    );
    Ok(child.filter(|_| is_upgraded).map(|child| child.standing()))
}
