//! Decides a claim: the replicated side of quotas.

use super::LEASE_ELSEWHERE;
use crate::command::{ClaimQuota, Exceeded, Grant};
use crate::model::{Share, Swarm, SwarmQuota};

/// Most shares of a swarm. Each restart of a node leaves one until its identities have ended.
const SHARES_MAX: usize = 1_024;

/// A node's reserve is at most this part of the rate, and of the identities that are still free.
const RESERVE_PART: i64 = 4;

/// Permits are granted when at least this part of the rate is available, so that a swarm at its
/// limit writes few log entries.
const CHUNK_PART: i64 = 20;

/// When to claim again if there are too many live identities: idle nodes return their reserves
/// after about this time.
const LIVE_RETRY_MS: i64 = 1_000;

/// Replaces the claiming node's share in `quota`, at cluster time `now_ms`. `None` if the claim is
/// older than that share; `quota` must be discarded then.
pub fn grant(
    quota: &mut SwarmQuota,
    swarm: &Swarm,
    claim: &ClaimQuota,
    now_ms: i64,
) -> Option<Grant> {
    let rate = i64::from(swarm.rate).max(1);
    expire(quota, rate, now_ms);
    let own = |share: &Share| (share.node_id, share.holder) == (claim.node_id, claim.holder);
    let before = quota.shares.iter().position(own);
    let before = before.map_or_else(Share::default, |at| quota.shares.remove(at));
    if claim.number <= before.number {
        return None;
    }

    // The node may use what it keeps until it receives the answer, whatever the answer is.
    let mut share = Share {
        node_id: claim.node_id,
        holder: claim.holder,
        number: claim.number,
        live: claim.keep_live.min(before.live),
        until: claim.until,
        permits: claim.keep_permits.min(before.permits),
        lease_until_ms: before.lease_until_ms,
    };
    let live_of_others: i64 = quota.shares.iter().map(|s| i64::from(s.live)).sum();
    let free = match quota.shares.len() < SHARES_MAX {
        true => (i64::from(swarm.max_live) - live_of_others).max(0),
        false => 0,
    };
    let spare = free - i64::from(claim.need_live);
    let permits = match spare >= 0 || claim.need_live <= share.live && claim.need_permits == 0 {
        true => take_permits(quota, rate, claim, share.permits),
        false => Err((Exceeded::Live, LIVE_RETRY_MS)),
    };
    let (exceeded, retry_after_ms) = permits.err().unwrap_or((Exceeded::None, 0));
    if let Ok(permits) = permits {
        share.permits = permits;
        let reserve = (spare / RESERVE_PART).clamp(0, claim.reserve.into());
        let wanted = (i64::from(claim.need_live) + reserve).min(free);
        share.live = share.live.max(count(wanted));
    }
    if share.permits > 0 {
        share.lease_until_ms = now_ms.saturating_add(LEASE_ELSEWHERE.as_millis() as i64);
    }
    if quota.shares.len() < SHARES_MAX {
        quota.shares.push(share);
    }
    Some(Grant {
        // Less than the share if the limit was lowered.
        live: share.live.min(count(free)),
        permits: share.permits,
        revision: swarm.revision,
        exceeded: exceeded.into(),
        retry_after_ms: count(retry_after_ms),
    })
}

/// Takes permits from the bucket for a node that keeps `kept`, and returns all that it has then.
/// `quota` does not have the node's share.
fn take_permits(
    quota: &mut SwarmQuota,
    rate: i64,
    claim: &ClaimQuota,
    kept: u32,
) -> Result<u32, (Exceeded, i64)> {
    let (kept, need) = (i64::from(kept), i64::from(claim.need_permits));
    let of_others = held(&quota.shares);
    let available = quota.milli_permits.div_euclid(1_000);
    // Others' reserves leave no room for a whole second's worth. A large call must not wait for them
    // forever, so it borrows from the next second.
    let full = rate - of_others.min(rate / 2) - kept;
    let least = (need - kept).max(rate / CHUNK_PART).min(full);
    if need > kept && available < least {
        let wait_ms = (least * 1_000 - quota.milli_permits) / rate + 1;
        return Err((Exceeded::Rate, wait_ms));
    }
    let reserve = i64::from(claim.reserve).min(rate / RESERVE_PART);
    let reserve = reserve.min(rate / 2 - of_others).max(0);
    let taken = (need + reserve - kept).min(available);
    let taken = taken.max(need - kept).max(0);
    quota.milli_permits -= taken * 1_000;
    Ok(count(kept + taken))
}

/// Adds the permits since the last claim, and frees what has expired.
fn expire(quota: &mut SwarmQuota, rate: i64, now_ms: i64) {
    quota.shares.sort_by_key(|share| share.lease_until_ms);
    for at in 0..quota.shares.len() {
        let share = quota.shares[at];
        if share.permits > 0 && share.lease_until_ms <= now_ms {
            refill(quota, rate, share.lease_until_ms);
            quota.shares[at].permits = 0;
        }
        // A certificate is valid during its last second.
        if share.until < now_ms.div_euclid(1_000) {
            quota.shares[at].live = 0;
        }
    }
    refill(quota, rate, now_ms);
    let is_needed = |share: &Share| share.live > 0 || share.lease_until_ms > now_ms;
    quota.shares.retain(is_needed);
}

fn refill(quota: &mut SwarmQuota, rate: i64, until_ms: i64) {
    // An administrator may have set the cluster clock back.
    let elapsed_ms = until_ms.saturating_sub(quota.refilled_at_ms).max(0);
    let added = elapsed_ms.saturating_mul(rate);
    let room = (rate - held(&quota.shares)) * 1_000;
    quota.milli_permits = quota.milli_permits.saturating_add(added).min(room);
    quota.refilled_at_ms = until_ms;
}

fn held(shares: &[Share]) -> i64 {
    shares.iter().map(|share| i64::from(share.permits)).sum()
}

fn count(number: i64) -> u32 {
    u32::try_from(number.max(0)).unwrap_or(u32::MAX)
}
