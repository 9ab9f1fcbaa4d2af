//! Revocations in swarms: what they cover, how long they last, and their limits.

use chancery_identity::swarm::{is_user, is_within};

use super::Ruling;
use super::swarm::{FORGOTTEN_MAX, instance, last_end};
use crate::command::{
    DeleteSwarm, Lease, Outcome, Refusal, RevokeInSwarm, Revoked, WithdrawRevocation,
};
use crate::model::{Revocation, Swarm, SwarmQuota};
use crate::store::StoreError;
use crate::view::Txn;

/// Deletes a swarm, and revokes its prefix for as long as a verifier may accept its identities.
pub(super) fn delete_swarm(txn: &mut Txn<'_>, command: &DeleteSwarm) -> Ruling {
    let Some(swarm) = txn.swarm(&command.name)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let covered = Covered::by(txn, &swarm, &swarm.prefix)?;
    txn.remove_swarm(&swarm.name);
    txn.forget_ended_revocations(FORGOTTEN_MAX)?;
    let accepted_until = covered.end.saturating_add(Revocation::MARGIN);
    let revocation = match accepted_until >= txn.now() {
        true => Some(add(txn, &swarm.prefix, covered.end, "")?),
        false => None,
    };
    Ok(Ok(covered.outcome(txn, revocation)))
}

pub(super) fn revoke(txn: &mut Txn<'_>, command: &RevokeInSwarm) -> Ruling {
    let Some(mut swarm) = instance(txn, &command.name, command.instance)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if !is_within(&command.path, &swarm.prefix) {
        return Ok(Err(Refusal::Malformed));
    }
    let minter = command.minter.as_str();
    txn.forget_ended_revocations(FORGOTTEN_MAX)?;
    if command.path == swarm.prefix {
        swarm.revoked = true;
        txn.put_swarm(&swarm);
    } else if in_force(txn, &command.path)?.is_none()
        && let Some(refusal) = exceeded_limit(txn, minter)?
    {
        return Ok(Err(refusal));
    }
    let is_of_user = command
        .path
        .rsplit_once('/')
        .is_some_and(|(prefix, last)| prefix == swarm.prefix && is_user(last));
    if is_of_user {
        let mut quota = txn.swarm_quota(&swarm.name)?;
        quota.revoke_user(&command.path, txn.now());
        txn.put_swarm_quota(&swarm.name, &quota);
    }
    let covered = Covered::by(txn, &swarm, &command.path)?;
    // Nothing is minted for a revoked task for one lifetime, even if it has no identities yet.
    let end = txn.now().saturating_add(swarm.lifetime.into());
    let revocation = add(txn, &command.path, end.max(covered.end), minter)?;
    Ok(Ok(covered.outcome(txn, Some(revocation))))
}

/// Repeats a revocation in a restored state, which may lack the swarm.
pub(super) fn repeat(txn: &mut Txn<'_>, path: &str, at: i64, until: i64) -> Result<(), StoreError> {
    let user_of = path
        .rsplit_once('/')
        .filter(|(_, last)| is_user(last))
        .map(|(prefix, _)| prefix);
    if let Some(swarm) = txn
        .swarms()?
        .iter()
        .find(|swarm| Some(swarm.prefix.as_str()) == user_of)
    {
        let mut quota = txn.swarm_quota(&swarm.name)?;
        quota.revoke_user(path, at);
        txn.put_swarm_quota(&swarm.name, &quota);
    }
    add(txn, path, until.saturating_sub(Revocation::MARGIN), "").map(drop)
}

/// A revoked swarm mints again, also if the revocation of its prefix has ended.
pub(super) fn withdraw(txn: &mut Txn<'_>, command: &WithdrawRevocation) -> Ruling {
    let (swarms, mut was_user) = (txn.swarms()?, false);
    if let Some(swarm) = swarms
        .iter()
        .find(|swarm| is_within(&command.path, &swarm.prefix))
    {
        let mut quota = txn.swarm_quota(&swarm.name)?;
        was_user = quota.revoked_users.remove(&command.path).is_some();
        if was_user {
            txn.put_swarm_quota(&swarm.name, &quota);
        }
    }
    let swarm = swarms
        .into_iter()
        .find(|swarm| swarm.revoked && swarm.prefix == command.path);
    let revocation = in_force(txn, &command.path)?;
    if swarm.is_none() && revocation.is_none() && !was_user {
        return Ok(Err(Refusal::NotFound));
    }
    if let Some(mut swarm) = swarm {
        swarm.revoked = false;
        txn.put_swarm(&swarm);
    }
    if let Some(revocation) = revocation {
        let withdrawn = Revocation {
            sequence: txn.next_sequence()?,
            withdrawn_at: txn.now(),
            ..revocation
        };
        txn.put_revocation(&withdrawn)?;
    }
    Ok(Ok(Outcome::default()))
}

/// The identities that a revocation applies to.
struct Covered {
    /// Unix second by which all of them end; 0 if there are none.
    end: i64,
    /// Of the swarms that they belong to.
    quotas: Vec<SwarmQuota>,
}

impl Covered {
    /// Those of a revocation of `path` in `swarm`.
    fn by(txn: &Txn<'_>, swarm: &Swarm, path: &str) -> Result<Self, StoreError> {
        let mut quotas = vec![txn.swarm_quota(&swarm.name)?];
        let mut end = 0;
        if let Some(cluster) = txn.cluster()? {
            // The agents of a revoked minter can neither renew nor mint.
            let id = format!("spiffe://{}{path}", cluster.trust_domain);
            for other in txn.swarms()? {
                let has_minter = other.minters.iter().any(|minter| is_within(minter, &id));
                if has_minter && other.name != swarm.name {
                    quotas.push(txn.swarm_quota(&other.name)?);
                }
            }
            // A restored state lacks the last quotas and templates, which may have had any lifetime.
            for epoch in &cluster.past_epochs {
                let ended_at = epoch.ended_at_ms.div_euclid(1_000);
                end = end.max(ended_at.saturating_add(Swarm::LIFETIME_MAX.into()));
            }
        }
        let end = quotas.iter().map(last_end).fold(end, i64::max);
        Ok(Self { end, quotas })
    }

    fn outcome(&self, txn: &Txn<'_>, revocation: Option<Revocation>) -> Outcome {
        let shares = self.quotas.iter().flat_map(|quota| &quota.shares);
        let leases = shares.filter_map(|share| {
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
}

fn in_force(txn: &Txn<'_>, path: &str) -> Result<Option<Revocation>, StoreError> {
    let revocation = txn.revocation(path)?;
    Ok(revocation.filter(|found| !found.is_withdrawn() && found.until >= txn.now()))
}

/// The limit that one more revocation would exceed.
fn exceeded_limit(txn: &Txn<'_>, minter: &str) -> Result<Option<Refusal>, StoreError> {
    let count = txn.cluster()?.map_or(0, |cluster| cluster.revocations);
    if count >= Revocation::COUNT_MAX {
        return Ok(Some(Refusal::TooManyRevocations));
    }
    let most = Revocation::COUNT_OF_MINTER_MAX;
    let is_used_up =
        !minter.is_empty() && count >= most && txn.revocation_count_of(minter)? >= most;
    Ok(is_used_up.then_some(Refusal::TooManyRevocationsOfMinter))
}

/// Revokes a path whose identities end by `end`. A revocation that is in force is only extended, and
/// still counts toward the limit of its first minter.
fn add(txn: &mut Txn<'_>, path: &str, end: i64, minter: &str) -> Result<Revocation, StoreError> {
    let earlier_until = txn.revocation(path)?.map_or(0, |earlier| earlier.until);
    let until = end.saturating_add(Revocation::MARGIN).max(earlier_until);
    let minter = match in_force(txn, path)? {
        Some(earlier) if earlier.until == until => return Ok(earlier),
        Some(earlier) => earlier.minter,
        None => minter.to_owned(),
    };
    let revocation = Revocation {
        path: path.to_owned(),
        sequence: txn.next_sequence()?,
        revoked_at: txn.now(),
        until,
        minter,
        withdrawn_at: 0,
    };
    txn.put_revocation(&revocation)?;
    Ok(revocation)
}
