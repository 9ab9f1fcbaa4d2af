//! The members of a department's cluster vouch for its new servers.

use super::agent::{is_hidden_token, token_of_agent};
use super::confine::Confinement;
use super::{Ruling, department, entry};
use crate::command::{Outcome, Refusal, SetParentToken, Vouch};
use crate::model::{Agent, Department, DownstreamMember, Entry, JoinToken};
use crate::standing::check_agent;
use crate::store::StoreError;
use crate::view::Txn;

/// Seconds in which the new server must use its token. The members vouch again if it does not.
const TOKEN_TTL: i64 = 600;

/// In the department's cluster.
pub(super) fn set_parent_token(txn: &mut Txn<'_>, command: &SetParentToken) -> Ruling {
    if !command.hidden_token.is_empty() && !is_hidden_token(&command.hidden_token) {
        return Ok(Err(Refusal::Malformed));
    }
    let Some(mut member) = txn.member(command.node_id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    member.parent_token.clone_from(&command.hidden_token);
    txn.put_member_quietly(&member);
    Ok(Ok(Outcome::default()))
}

/// In the parent cluster. A repeat changes nothing.
pub(super) fn vouch(txn: &mut Txn<'_>, command: &Vouch) -> Ruling {
    let path = format!("{}{}", Agent::JOIN_TOKEN_PATH, command.hidden_token);
    let Some(sha256) = token_of_agent(&path).filter(|_| is_hidden_token(&command.hidden_token))
    else {
        return Ok(Err(Refusal::Malformed));
    };
    let Some((voucher, own_entry, mut department)) = voucher(txn, &command.voucher)? else {
        return Ok(Err(Refusal::MayNotVouch));
    };
    let member = DownstreamMember {
        cluster_id: voucher
            .member
            .as_ref()
            .map(|own| own.cluster_id.clone())
            .unwrap_or_default(),
        node_id: command.node_id,
        entry_id: command.entry_id.clone(),
        vouched_by: voucher.path.clone(),
        ..DownstreamMember::default()
    };
    let origin = member.origin(&department.name);
    if !txn.closures_of(&origin)?.is_empty() {
        return Ok(Err(Refusal::MayNotVouch));
    }
    let is_unexpired = |token: JoinToken| token.expires_at > txn.now();
    if txn.agent(&path)?.is_some() || txn.join_token(&sha256)?.is_some_and(is_unexpired) {
        return Ok(Ok(Outcome::default()));
    }
    let is_full = department.enrolled.len() >= Department::ENROLLED_MAX;
    for id in std::mem::take(&mut department.enrolled) {
        let parent = txn
            .entry(&id)?
            .map(|entry| entry.parent_path.to_string())
            .unwrap_or_default();
        let is_over = match txn.agent(&parent)? {
            Some(agent) => match agent.member.as_deref() {
                Some(known) if known.is(&member) => {
                    if agent.is_banned() || known.removed || known.is_unconfirmed {
                        return Ok(Err(Refusal::MayNotVouch));
                    }
                    agent.expires_at < txn.now()
                }
                known => is_full && !agent.is_banned() && known.is_some_and(|known| known.removed),
            },
            None => {
                let token = token_of_agent(&parent)
                    .map(|sha256| txn.join_token(&sha256))
                    .transpose()?;
                token.flatten().is_none_or(|token| {
                    token.expires_at <= txn.now()
                        || token.member.is_some_and(|known| known.is(&member))
                })
            }
        };
        match is_over {
            true => department::remove_enrolled(txn, &department, &id)?,
            false => department.enrolled.push(id),
        }
    }
    if department.enrolled.len() >= Department::ENROLLED_MAX {
        return Ok(Err(Refusal::TooManyEnrolled));
    }
    txn.put_join_token(&JoinToken {
        sha256,
        expires_at: txn.now() + TOKEN_TTL,
        return_within: voucher.return_within,
        origin: Some(Box::new(origin)),
        running_end_ms: txn.running_end_ms(TOKEN_TTL)?,
        creator: txn.creator.clone(),
        member: Some(Box::new(member)),
        ..JoinToken::default()
    });
    let draft = Entry {
        id: command.entry_id.as_str().into(),
        parent_path: path.into(),
        ..own_entry
    };
    match entry::create_one(txn, &mut Confinement::default(), &draft)?.refusal() {
        Refusal::None => department.enrolled.push(command.entry_id.clone()),
        refusal => return Ok(Err(refusal)),
    }
    txn.put_department(&department);
    Ok(Ok(Outcome::default()))
}

/// The agent with its downstream entry and its department, if it may vouch.
fn voucher(txn: &Txn<'_>, path: &str) -> Result<Option<(Agent, Entry, Department)>, StoreError> {
    let Some(agent) = txn.agent(path)?.filter(|agent| check_agent(agent).is_ok()) else {
        return Ok(None);
    };
    let Some(member) = agent
        .member
        .as_ref()
        .filter(|m| !m.removed && !m.is_unconfirmed && !m.is_stolen)
    else {
        return Ok(None);
    };
    let Some(entry) = txn
        .entry(&member.entry_id)?
        .filter(|entry| entry.downstream)
    else {
        return Ok(None);
    };
    let is_current = txn
        .child(&entry.spiffe_path, &member.cluster_id)?
        .is_some_and(|child| child.is_current());
    let name = entry
        .spiffe_path
        .strip_prefix(Department::SERVERS)
        .unwrap_or_default();
    let department = txn
        .department(name)?
        .filter(|department| is_current && !department.suspended);
    Ok(department.map(|department| (agent, entry, department)))
}
