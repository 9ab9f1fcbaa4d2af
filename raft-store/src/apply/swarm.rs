//! Swarms: templates, claims of quotas, and used proof tokens.

use chancery_identity::swarm::is_within;

use super::Ruling;
use crate::command::{ClaimQuota, Outcome, Refusal, SetSwarm, UseProof};
use crate::model::{Revocation, Swarm, SwarmQuota};
use crate::quota;
use crate::store::StoreError;
use crate::view::Txn;

/// Ended revocations or proof tokens that one command removes.
pub(super) const FORGOTTEN_MAX: usize = 32;

pub(super) fn create(txn: &mut Txn<'_>, command: &SetSwarm) -> Ruling {
    let Some(draft) = command.swarm.as_ref().filter(|s| is_whole(s)) else {
        return Ok(Err(Refusal::Malformed));
    };
    let others = txn.swarms()?;
    if others.iter().any(|other| other.name == draft.name) {
        return Ok(Err(Refusal::AlreadyExists));
    }
    let overlaps = |other: &Swarm| {
        is_within(&other.prefix, &draft.prefix) || is_within(&draft.prefix, &other.prefix)
    };
    if others.iter().any(overlaps) {
        return Ok(Err(Refusal::PrefixInUse));
    }
    if others.len() >= Swarm::COUNT_MAX {
        return Ok(Err(Refusal::TooManySwarms));
    }
    if txn.has_entry_within(&draft.prefix)? {
        return Ok(Err(Refusal::PrefixCoversEntry));
    }
    // Identities of a deleted swarm may still be live below this prefix.
    if let Some(until) = txn.last_revocation_end(&draft.prefix)? {
        let quota = SwarmQuota {
            last_end: until.saturating_sub(Revocation::MARGIN),
            ..SwarmQuota::default()
        };
        txn.put_swarm_quota(&draft.name, &quota);
    }
    let swarm = Swarm {
        instance: txn.next_sequence()?,
        revision: 1,
        created_at: txn.now(),
        revoked: false,
        ..draft.clone()
    };
    txn.changed(crate::feed::ChangeKind::SwarmCreated);
    txn.put_swarm(&swarm);
    Ok(Ok(Outcome::default()))
}

/// A compare-and-set on the revision. The prefix, the secret and a revocation stay.
pub(super) fn update(txn: &mut Txn<'_>, command: &SetSwarm) -> Ruling {
    let Some(draft) = command.swarm.as_ref().filter(|s| is_whole(s)) else {
        return Ok(Err(Refusal::Malformed));
    };
    let Some(before) = instance(txn, &draft.name, draft.instance)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if before.revision != draft.revision {
        return Ok(Err(Refusal::Conflict));
    }
    // Revocations name users by the old claim, so they now apply to all earlier tokens.
    if user_claim(&before) != user_claim(draft) {
        let mut quota = txn.swarm_quota(&before.name)?;
        if let Some(last) = quota.revoked_users.values().max().copied() {
            quota.revoked_users = [(String::new(), last)].into();
            txn.put_swarm_quota(&before.name, &quota);
        }
    }
    txn.put_swarm(&Swarm {
        revision: before.revision + 1,
        created_at: before.created_at,
        revoked: before.revoked,
        prefix: before.prefix,
        secret: before.secret,
        ..draft.clone()
    });
    Ok(Ok(Outcome::default()))
}

/// The claim that names a swarm's users.
pub(super) fn user_claim(swarm: &Swarm) -> &str {
    match &swarm.users {
        Some(users) if !users.claim.is_empty() => &users.claim,
        _ => "sub",
    }
}

pub(super) fn claim(txn: &mut Txn<'_>, command: &ClaimQuota) -> Ruling {
    let Some(swarm) = instance(txn, &command.name, command.instance)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let mut quota = txn.swarm_quota(&swarm.name)?;
    // Verifiers accept credentials a little longer than their share lasts.
    quota.last_end = last_end(&quota);
    let Some(grant) = quota::grant(&mut quota, &swarm, command, txn.now_ms()) else {
        return Ok(Err(Refusal::Conflict));
    };
    txn.put_swarm_quota(&swarm.name, &quota);
    txn.forget_ended_revocations(FORGOTTEN_MAX)?;
    Ok(Ok(Outcome {
        grant: Some(grant),
        ..Outcome::default()
    }))
}

pub(super) fn use_proof(txn: &mut Txn<'_>, command: &UseProof) -> Ruling {
    if command.digest.len() != 16 || command.expires_at <= 0 {
        return Ok(Err(Refusal::Malformed));
    }
    if txn.is_proof_used(command)? {
        return Ok(Err(Refusal::AlreadyExists));
    }
    txn.forget_ended_proofs(FORGOTTEN_MAX)?;
    txn.put_used_proof(command);
    Ok(Ok(Outcome::default()))
}

pub(super) fn instance(
    txn: &Txn<'_>,
    name: &str,
    instance: u64,
) -> Result<Option<Swarm>, StoreError> {
    Ok(txn.swarm(name)?.filter(|swarm| swarm.instance == instance))
}

/// The Unix second by which all identities that the quota knows of end, also those that a node may
/// still mint before it applies this command. 0 if there are none.
pub(super) fn last_end(quota: &SwarmQuota) -> i64 {
    let shares = quota.shares.iter().filter(|share| share.live > 0);
    shares
        .map(|share| share.until)
        .fold(quota.last_end, i64::max)
}

fn is_whole(swarm: &Swarm) -> bool {
    !swarm.name.is_empty() && swarm.prefix.starts_with('/')
}
