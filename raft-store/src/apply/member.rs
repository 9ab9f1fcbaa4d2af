//! The cluster and its members.
//!
//! Each member's record has its planned role, so that the next leader can finish a membership
//! change that a failed leader left half done.

use std::collections::BTreeSet;

use super::Ruling;
use crate::command::{
    AdmitMember, AnnounceMember, ChangeMembers, CreateNodeToken, Found, Outcome, RaiseFeatureLevel,
    RecordCheckpoints, RecordServerSvid, Refusal, RemoveMember,
};
use crate::model::{AuditCheckpoint, Cluster, Member, MemberRole, NodeToken};
use crate::store::StoreError;
use crate::view::Txn;

/// Voters of a cluster at most: each write waits for a majority of them.
pub const VOTERS_MAX: usize = 7;
/// Node tokens that are searched for expired ones when a new one is created.
const TOKEN_SCAN: usize = 1000;

/// Removed members that are remembered, so that they are told of their removal when they call.
const REMOVED_KEPT: usize = 1000;

/// Succeeds once in the life of a log.
pub(super) fn found(txn: &mut Txn<'_>, command: &Found) -> Ruling {
    if txn.is_founded()? {
        return Ok(Err(Refusal::AlreadyExists));
    }
    let Some(founder) = command
        .founder
        .as_ref()
        .filter(|_| !command.cluster_id.is_empty())
    else {
        return Ok(Err(Refusal::Malformed));
    };
    txn.put_cluster(&Cluster {
        id: command.cluster_id.clone(),
        trust_domain: command.trust_domain.clone(),
        founding_peers: command.founding_peers.clone(),
        feature_level: command.feature_level,
        issuance_mode: command.issuance_mode,
        authority_scope: command.authority_scope,
        has_safe_defaults: command.has_safe_defaults,
        ..Cluster::default()
    });
    admit(txn, founder)
}

/// Assigns a node id, which is never used twice. A key that is already a member keeps its id: the
/// response to its first request was lost.
pub(super) fn admit(txn: &mut Txn<'_>, command: &AdmitMember) -> Ruling {
    if command.spki_sha256.len() != 32 || command.peer_address.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    let members = txn.members()?;
    if let Some(known) = members
        .iter()
        .find(|m| m.spki_sha256 == command.spki_sha256)
    {
        return Ok(Ok(Outcome {
            node_id: known.node_id,
            ..Outcome::default()
        }));
    }
    let token = if command.token_sha256.is_empty() {
        None
    } else {
        let Some(token) = txn.node_token(&command.token_sha256)? else {
            return Ok(Err(Refusal::TokenUnknown));
        };
        let has_expired = txn.time().has_ended(token.expires_at, token.running_end_ms);
        if !has_expired || txn.settled().has_passed(token.expires_at) {
            txn.remove_node_token(&token.sha256);
        }
        if has_expired {
            return Ok(Err(Refusal::TokenExpired));
        }
        Some(token)
    };
    // The same address with another key is a wiped node. It must be replaced by a membership
    // change; it cannot simply join.
    let replaces = token.as_ref().map_or(0, |t| t.replaces);
    if members
        .iter()
        .any(|m| m.peer_address == command.peer_address && m.node_id != replaces)
    {
        return Ok(Err(Refusal::AlreadyExists));
    }
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(Err(Refusal::Malformed));
    };
    cluster.last_node_id += 1;
    let founding = token.is_none() && cluster.founding_peers.contains(&command.peer_address);
    let wanted = if founding {
        MemberRole::Founding
    } else {
        MemberRole::Learner
    };
    let promote = token.as_ref().is_none_or(|t| t.auto_promote) && !command.stay_learner;
    txn.put_cluster(&cluster);
    txn.put_member(&Member {
        node_id: cluster.last_node_id,
        peer_address: command.peer_address.clone(),
        api_address: command.api_address.clone(),
        spki_sha256: command.spki_sha256.clone(),
        version: command.version.clone(),
        wanted: wanted.into(),
        auto_promote: !founding && promote,
        replaces,
        arrived_ms: (cluster.is_upgraded() && !founding && !members.is_empty())
            .then(|| txn.time().running().0),
        invited_on: token.as_ref().map_or(0, |t| t.invited_on),
        joined_through: token
            .and_then(|t| t.creator)
            .map_or(0, |creator| creator.node_id),
        ..Member::default()
    });
    Ok(Ok(Outcome {
        node_id: cluster.last_node_id,
        ..Outcome::default()
    }))
}

/// Records a start of a member. Its public key identifies it, so its address may change.
pub(super) fn announce(txn: &mut Txn<'_>, command: &AnnounceMember) -> Ruling {
    let Some(mut member) = txn.member(command.node_id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if command.boot < member.boot {
        return Ok(Err(Refusal::Conflict));
    }
    member.is_disk_safe &= command.boot == member.boot;
    member.boot = command.boot;
    if command.api_address != member.api_address {
        super::stolen::note_move(txn, &member)?;
    }
    member.api_address.clone_from(&command.api_address);
    member.version.clone_from(&command.version);
    if !command.peer_address.is_empty() && command.peer_address != member.peer_address {
        let before = std::mem::replace(&mut member.peer_address, command.peer_address.clone());
        rename_founding_peer(txn, &before, &member.peer_address)?;
        if txn.upgraded_cluster()?.is_some() {
            (member.arrived_ms, member.invited_on) = (Some(txn.time().running().0), 0);
        }
    }
    txn.put_member(&member);
    Ok(Ok(Outcome::default()))
}

/// Keeps the founding list in step with a member's address, by which the list names it.
fn rename_founding_peer(txn: &mut Txn<'_>, before: &str, now: &str) -> Result<(), StoreError> {
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(());
    };
    let listed = cluster
        .founding_peers
        .iter_mut()
        .find(|peer| *peer == before);
    if let Some(listed) = listed {
        now.clone_into(listed);
        txn.put_cluster(&cluster);
    }
    Ok(())
}

pub(super) fn record_server_svid(txn: &mut Txn<'_>, command: &RecordServerSvid) -> Ruling {
    let Some(mut member) = txn.member(command.node_id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    member.server_svid_issuer.clone_from(&command.authority_id);
    txn.put_member(&member);
    Ok(Ok(Outcome::default()))
}

pub(super) fn record_checkpoints(txn: &mut Txn<'_>, command: &RecordCheckpoints) -> Ruling {
    let checkpoints = &command.checkpoints;
    if !AuditCheckpoint::are_within_limits(checkpoints, AuditCheckpoint::OF_MEMBER_MAX) {
        return Ok(Err(Refusal::Malformed));
    }
    let Some(mut member) = txn.member(command.node_id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    member.audit_checkpoints.clone_from(checkpoints);
    txn.put_member_quietly(&member);
    Ok(Ok(Outcome::default()))
}

pub(super) fn create_token(txn: &mut Txn<'_>, command: &CreateNodeToken) -> Ruling {
    let Some(token) = command.token.as_ref().filter(|t| t.sha256.len() == 32) else {
        return Ok(Err(Refusal::Malformed));
    };
    if command.ttl < 1 {
        return Ok(Err(Refusal::Malformed));
    }
    if token.replaces != 0 && txn.member(token.replaces)?.is_none() {
        return Ok(Err(Refusal::NotFound));
    }
    if txn.node_token(&token.sha256)?.is_some() {
        return Ok(Err(Refusal::AlreadyExists));
    }
    txn.forget_expired_node_tokens(TOKEN_SCAN)?;
    let ttl = super::creator::limit(txn, command.ttl);
    let expires_at = txn.now().saturating_add(ttl);
    txn.put_node_token(&NodeToken {
        expires_at,
        running_end_ms: txn.running_end_ms(ttl)?,
        creator: txn.creator.clone(),
        invited_on: txn.admin_socket_of,
        ..token.clone()
    });
    Ok(Ok(Outcome {
        expires_at,
        ..Outcome::default()
    }))
}

impl Member {
    /// Whether it should be a voter, in a cluster that was founded from this list.
    pub fn should_vote(&self, founding_peers: &[String]) -> bool {
        match self.wanted() {
            MemberRole::Founding => founding_peers.contains(&self.peer_address),
            MemberRole::Voter => true,
            MemberRole::Learner | MemberRole::Leaving => false,
        }
    }
}

/// The first membership change replaces the founding list: from then on each record names the role
/// of its member.
pub(super) fn change(txn: &mut Txn<'_>, command: &ChangeMembers) -> Ruling {
    let named = [&command.promote, &command.demote, &command.remove];
    let ids: BTreeSet<u64> = named.iter().flat_map(|ids| ids.iter().copied()).collect();
    if ids.is_empty() || ids.len() != named.iter().map(|ids| ids.len()).sum::<usize>() {
        return Ok(Err(Refusal::Malformed));
    }
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(Err(Refusal::Malformed));
    };
    let mut members = txn.members()?;
    if !ids
        .iter()
        .all(|id| members.iter().any(|m| m.node_id == *id))
    {
        return Ok(Err(Refusal::NotFound));
    }
    let founding = std::mem::take(&mut cluster.founding_peers);
    let mut before = 0;
    for member in &mut members {
        let id = member.node_id;
        let was_voter = member.should_vote(&founding);
        before += usize::from(was_voter);
        let leaving = member.wanted() == MemberRole::Leaving;
        let wanted = if command.remove.contains(&id) {
            MemberRole::Leaving
        } else if leaving {
            if ids.contains(&id) {
                return Ok(Err(Refusal::Conflict));
            }
            MemberRole::Leaving
        } else if command.promote.contains(&id) {
            MemberRole::Voter
        } else if command.demote.contains(&id) || !was_voter {
            MemberRole::Learner
        } else {
            MemberRole::Voter
        };
        if ids.contains(&id) {
            member.auto_promote = false;
            member.replaces = 0;
        }
        member.set_wanted(wanted);
    }
    let after = members
        .iter()
        .filter(|m| m.wanted() == MemberRole::Voter)
        .count();
    if after == 0 || after > VOTERS_MAX {
        return Ok(Err(Refusal::VoterCount));
    }
    // An even number of voters is accepted if the change does not cause it.
    if after % 2 == 0 && after != before && !command.allow_even {
        return Ok(Err(Refusal::EvenVoters));
    }
    txn.put_cluster(&cluster);
    for member in &members {
        if txn.member(member.node_id)?.as_ref() != Some(member) {
            txn.put_member(member);
        }
    }
    Ok(Ok(Outcome::default()))
}

/// Removes only a member that [`change`] marked as leaving. The proposer has checked that Raft's
/// membership no longer contains it.
pub(super) fn remove(txn: &mut Txn<'_>, command: &RemoveMember) -> Ruling {
    let Some(member) = txn.member(command.node_id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if member.wanted() != MemberRole::Leaving {
        return Ok(Err(Refusal::Conflict));
    }
    txn.remove_member(&member, REMOVED_KEPT)?;
    super::authority::retire_of_removed(txn)?;
    super::rotation::note_removal(txn, &member)?;
    Ok(Ok(Outcome::default()))
}

/// The level never goes down.
pub(super) fn raise_feature_level(txn: &mut Txn<'_>, command: &RaiseFeatureLevel) -> Ruling {
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(Err(Refusal::Malformed));
    };
    if command.level <= cluster.feature_level {
        return Ok(Err(Refusal::Conflict));
    }
    cluster.feature_level = command.level;
    txn.put_cluster(&cluster);
    // Older versions did not record when a member joined or moved, so it may have been just now.
    for mut member in txn.members()? {
        member.arrived_ms = Some(txn.time().running().0);
        txn.put_member_quietly(&member);
    }
    Ok(Ok(Outcome::default()))
}
