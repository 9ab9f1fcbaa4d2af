//! Swarms: templates, claims of quotas, and revocations.

use chancery_identity::swarm::is_within;

use super::Ruling;
use crate::command::{
    ClaimQuota, DeleteSwarm, Lease, Outcome, Refusal, RevokeInSwarm, Revoked, SetSwarm,
};
use crate::model::{Revocation, Swarm, SwarmQuota};
use crate::quota;
use crate::store::StoreError;
use crate::view::Txn;

/// Ended revocations that one command removes.
const FORGOTTEN_MAX: usize = 32;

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
    let swarm = Swarm {
        instance: txn.next_sequence()?,
        revision: 1,
        created_at: txn.now(),
        revoked: false,
        ..draft.clone()
    };
    txn.put_swarm(&swarm);
    Ok(Ok(Outcome::default()))
}

/// A compare-and-set on the revision. The prefix and a revocation stay.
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
    txn.put_swarm(&Swarm {
        revision: before.revision + 1,
        created_at: before.created_at,
        revoked: before.revoked,
        prefix: before.prefix,
        ..draft.clone()
    });
    Ok(Ok(Outcome::default()))
}

/// Revokes the prefix for as long as the swarm has live identities.
pub(super) fn delete(txn: &mut Txn<'_>, command: &DeleteSwarm) -> Ruling {
    let Some(swarm) = txn.swarm(&command.name)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let quota = txn.swarm_quota(&swarm.name)?;
    txn.remove_swarm(&swarm.name);
    txn.forget_ended_revocations(FORGOTTEN_MAX)?;
    let revocation = match last_end(&quota).filter(|end| *end >= txn.now()) {
        Some(end) => Some(add_revocation(txn, &swarm.prefix, end)?),
        None => None,
    };
    Ok(Ok(revoked(txn, &quota, revocation)))
}

pub(super) fn revoke(txn: &mut Txn<'_>, command: &RevokeInSwarm) -> Ruling {
    let Some(mut swarm) = instance(txn, &command.name, command.instance)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if !is_within(&command.path, &swarm.prefix) {
        return Ok(Err(Refusal::Malformed));
    }
    txn.forget_ended_revocations(FORGOTTEN_MAX)?;
    if command.path == swarm.prefix {
        swarm.revoked = true;
        txn.put_swarm(&swarm);
    } else if txn.cluster()?.map_or(0, |c| c.revocations) >= Revocation::COUNT_MAX {
        return Ok(Err(Refusal::TooManyRevocations));
    }
    let quota = txn.swarm_quota(&swarm.name)?;
    // The shares know of identities from before the lifetime was lowered. The lifetime covers those
    // that a restored state has no share for.
    let end = txn.now().saturating_add(swarm.lifetime.into());
    let end = end.max(last_end(&quota).unwrap_or(0));
    let revocation = add_revocation(txn, &command.path, end)?;
    Ok(Ok(revoked(txn, &quota, Some(revocation))))
}

pub(super) fn claim(txn: &mut Txn<'_>, command: &ClaimQuota) -> Ruling {
    let Some(swarm) = instance(txn, &command.name, command.instance)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let mut quota = txn.swarm_quota(&swarm.name)?;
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

fn is_whole(swarm: &Swarm) -> bool {
    !swarm.name.is_empty() && swarm.prefix.starts_with('/')
}

fn instance(txn: &Txn<'_>, name: &str, instance: u64) -> Result<Option<Swarm>, StoreError> {
    Ok(txn.swarm(name)?.filter(|swarm| swarm.instance == instance))
}

/// The Unix second by which all identities of a swarm end, also those that a node may still mint
/// before it applies this command.
fn last_end(quota: &SwarmQuota) -> Option<i64> {
    let shares = quota.shares.iter().filter(|share| share.live > 0);
    shares.map(|share| share.until).max()
}

fn add_revocation(txn: &mut Txn<'_>, path: &str, end: i64) -> Result<Revocation, StoreError> {
    let revocation = Revocation {
        path: path.to_owned(),
        sequence: txn.next_sequence()?,
        revoked_at: txn.now(),
        until: end.saturating_add(Revocation::MARGIN),
    };
    txn.insert_revocation(&revocation)?;
    Ok(revocation)
}

fn revoked(txn: &Txn<'_>, quota: &SwarmQuota, revocation: Option<Revocation>) -> Outcome {
    let leases = quota.shares.iter().filter_map(|share| {
        let left_ms = share.lease_until_ms.saturating_sub(txn.now_ms());
        Some(Lease {
            node_id: share.node_id,
            left_ms: u64::try_from(left_ms).ok()?,
        })
    });
    Outcome {
        revoked: Some(Revoked {
            revocation,
            leases: leases.collect(),
        }),
        ..Outcome::default()
    }
}
