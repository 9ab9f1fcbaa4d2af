//! What one start of a node may mint for one swarm: the local side of quotas.

use std::collections::BTreeMap;
use std::time::Duration;

use super::LEASE;
use crate::command::{ClaimQuota, Grant};
use crate::model::Swarm;

/// Age at which a node that mints renews its lease.
const RENEW_AFTER: Duration = Duration::from_secs(2);

/// A node that has not minted for this time returns its reserve. It reports ended identities at the
/// same interval.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Smallest reserve that a node asks for.
const RESERVE_MIN: u32 = 64;

/// Seconds by which a claim's `until` outlasts an identity that is minted now, so that it covers
/// those that are minted during the lease.
const UNTIL_MARGIN: i64 = 10;

/// The clocks of a node.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Time since boot.
    pub boot: Duration,
    /// Its own clock, which dates credentials. Unix seconds.
    pub own: i64,
    /// A Unix second that the cluster clock has reached: identities that end before it have ended.
    pub reached: i64,
}

/// What a call takes from the quota.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Identities that it mints or renews.
    pub permits: u32,
    /// New identities among them.
    pub identities: u32,
    /// Unix second at which these end.
    pub end: i64,
}

/// A node's share of one swarm, and what it has used of it. At most one claim may be under way.
#[derive(Debug, Default)]
pub struct LocalQuota {
    node_id: u64,
    holder: u64,
    /// Number of the latest claim.
    number: u64,
    /// Live identities by their end.
    ends: BTreeMap<i64, u32>,
    live: u32,
    /// The log certainly has this many identities for this node, until `until`.
    share: u32,
    until: i64,
    permits: u32,
    /// Boot time at which the permits expire.
    lease_end: Duration,
    /// Revision of the template that the last grant is for.
    revision: u64,
    /// The log may have this many identities and permits for this node.
    recorded: (u32, u32),
    /// Permits that were used since the latest claim.
    used: u32,
    /// Longest lifetime that a call has asked for since the node was idle.
    lifetime: i64,
    minted_at: Option<Duration>,
    claimed_at: Duration,
}

impl LocalQuota {
    /// An empty quota. `holder` must be random, and is never used by another process.
    pub fn new(node_id: u64, holder: u64) -> Self {
        Self {
            node_id,
            holder,
            ..Self::default()
        }
    }

    /// Takes what a call needs, all or nothing. Returns the boot time from which the call must not
    /// return credentials.
    pub fn take(&mut self, swarm: &Swarm, demand: Demand, now: Now) -> Option<Duration> {
        self.forget_ended(now);
        let is_valid = now.boot < self.lease_end && self.revision == swarm.revision;
        let live = self.live.saturating_add(demand.identities);
        let has_room = demand.identities == 0 || live <= self.share && demand.end <= self.until;
        if !is_valid || !has_room || demand.permits > self.permits {
            return None;
        }
        self.permits -= demand.permits;
        self.used = self.used.saturating_add(demand.permits);
        self.live = live;
        if demand.identities > 0 {
            *self.ends.entry(demand.end).or_default() += demand.identities;
        }
        self.minted_at = Some(now.boot);
        Some(self.lease_end)
    }

    /// Frees the identities of a call that has failed. Its permits stay used.
    pub fn give_back(&mut self, demand: Demand) {
        if let Some(count) = self.ends.get_mut(&demand.end) {
            let freed = demand.identities.min(*count);
            *count -= freed;
            self.live -= freed;
        }
    }

    /// Whether the log certainly counts all live identities of this node until this Unix second.
    pub fn covers(&self, end: i64) -> bool {
        self.live <= self.share && end <= self.until
    }

    /// Moves the end of one live identity to a later second. Returns `false` and changes nothing if that identity
    /// has ended, or the share ends before.
    pub fn prolong(&mut self, earlier: i64, end: i64) -> bool {
        let is_covered = self.covers(end);
        match self.ends.get_mut(&earlier) {
            Some(count) if is_covered && *count > 0 => *count -= 1,
            _ => return false,
        }
        *self.ends.entry(end).or_default() += 1;
        true
    }

    /// Whether a claim without a waiting call is due: to renew the lease, to get more before the
    /// reserve is used up, or to return what is not needed.
    pub fn is_claim_due(&mut self, now: Now) -> bool {
        self.forget_ended(now);
        let age = now.boot.saturating_sub(self.claimed_at);
        if self.is_idle(now) {
            return age >= IDLE_AFTER && (self.recorded.0 > self.live || self.recorded.1 > 0);
        }
        age >= RENEW_AFTER || self.used > 0 && self.used >= self.permits
    }

    /// Whether the log has nothing for this node, and no identity is live.
    pub fn is_empty(&self) -> bool {
        self.live == 0 && self.recorded == (0, 0)
    }

    /// Number of live identities that this node has minted.
    pub fn live(&self) -> u32 {
        self.live
    }

    /// The claim for a call that [`Self::take`] has refused, or without a call. It changes nothing
    /// until it is passed to [`Self::sending`].
    pub fn claim(&self, swarm: &Swarm, waiting: Option<Demand>, now: Now) -> ClaimQuota {
        let last_end = self.last_end();
        let mut claim = ClaimQuota {
            name: swarm.name.clone(),
            instance: swarm.instance,
            node_id: self.node_id,
            holder: self.holder,
            number: self.number + 1,
            keep_live: self.live,
            need_live: self.live,
            until: last_end,
            ..ClaimQuota::default()
        };
        if waiting.is_none() && self.is_idle(now) {
            return claim;
        }
        let mut lifetime = self.lifetime;
        if let Some(demand) = waiting {
            claim.need_permits = demand.permits;
            // A renewal needs no room, even if the limit was lowered.
            claim.need_live = match demand.identities {
                0 => 0,
                new => self.live.saturating_add(new),
            };
            if demand.identities > 0 {
                lifetime = lifetime.max(demand.end.saturating_sub(now.own));
            }
        }
        let recent = self.used.saturating_add(claim.need_permits);
        claim.reserve = recent.saturating_mul(4).max(RESERVE_MIN);
        let wanted = self.live.max(claim.need_live).saturating_add(claim.reserve);
        claim.keep_live = self.live.max(self.share.min(wanted));
        if now.boot < self.lease_end && self.revision == swarm.revision {
            claim.keep_permits = self.permits;
        }
        claim.until = last_end.max(now.own.saturating_add(lifetime + UNTIL_MARGIN));
        claim
    }

    /// Call it before a claim is proposed, and propose what it returns: other calls may have minted
    /// since the claim was made. From then on the node uses only what both its old share and the
    /// claim cover, because it may never learn whether the log has the claim.
    #[must_use]
    pub fn sending(&mut self, mut claim: ClaimQuota, now: Now) -> ClaimQuota {
        claim.keep_live = claim.keep_live.max(self.live);
        claim.keep_permits = claim.keep_permits.min(self.permits);
        claim.until = claim.until.max(self.last_end());
        self.number = claim.number;
        self.share = self.share.min(claim.keep_live);
        self.until = self.until.min(claim.until);
        self.permits = claim.keep_permits;
        self.lifetime = match claim.reserve {
            0 => 0,
            _ => claim.until.saturating_sub(now.own) - UNTIL_MARGIN,
        };
        self.recorded = (u32::MAX, u32::MAX);
        self.used = 0;
        self.claimed_at = now.boot;
        claim
    }

    /// Takes over the answer to the latest claim.
    pub fn granted(&mut self, claim: &ClaimQuota, grant: Grant) {
        self.share = grant.live;
        self.until = claim.until;
        self.permits = grant.permits.saturating_sub(self.used);
        self.lease_end = self.claimed_at + LEASE;
        self.revision = grant.revision;
        self.recorded = (grant.live.max(claim.keep_live), grant.permits);
    }

    fn last_end(&self) -> i64 {
        self.ends.last_key_value().map_or(0, |(end, _)| *end)
    }

    fn is_idle(&self, now: Now) -> bool {
        let since = self.minted_at.map(|at| now.boot.saturating_sub(at));
        since.is_none_or(|since| since >= IDLE_AFTER)
    }

    fn forget_ended(&mut self, now: Now) {
        while let Some(first) = self.ends.first_entry()
            && *first.key() < now.reached
        {
            self.live -= first.remove();
        }
    }
}
