//! Agents that return after their SVID has expired.

use super::Ruling;
use super::agent::{make_current, renew, token_of_agent};
use crate::command::{NoteDownstreamMember, Outcome, Refusal, ReturnAgent, SetReturnWindow};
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
    let same = agent
        .member
        .as_ref()
        .filter(|known| (&known.cluster_id, known.node_id) == (&new.cluster_id, new.node_id));
    // Otherwise a node could escape its removal under another ID.
    let is_fixed = agent.member.is_some() && !agent.can_reattest;
    if same.map_or(!new.removed && !is_fixed, |known| !known.removed) {
        agent.member = Some(Box::new(new.clone()));
        txn.put_agent(&agent);
    }
    Ok(Ok(Outcome::default()))
}
