//! Swarms, their quotas, and revocations.

use super::{Table, Txn, decode};
use crate::feed::ChangeKind;
use crate::model::{Revocation, Swarm, SwarmQuota};
use crate::store::StoreError;

impl Txn<'_> {
    /// Swarm by name.
    pub fn swarm(&self, name: &str) -> Result<Option<Swarm>, StoreError> {
        self.get(Table::Swarms, name.as_bytes())
    }

    /// Every swarm, by name.
    pub fn swarms(&self) -> Result<Vec<Swarm>, StoreError> {
        let rows = self
            .pairs(Table::Swarms, &[], Swarm::COUNT_MAX)?
            .into_iter();
        rows.map(|(_, bytes)| decode(Table::Swarms, &bytes))
            .collect()
    }

    /// Inserts or replaces a swarm.
    pub fn put_swarm(&mut self, swarm: &Swarm) {
        self.put(Table::Swarms, swarm.name.as_bytes(), swarm);
    }

    /// Removes a swarm with its quota.
    pub fn remove_swarm(&mut self, name: &str) {
        self.remove(Table::Swarms, name.as_bytes());
        self.remove(Table::SwarmQuotas, name.as_bytes());
    }

    /// Quota of a swarm; empty before the first claim.
    pub fn swarm_quota(&self, name: &str) -> Result<SwarmQuota, StoreError> {
        let quota = self.get(Table::SwarmQuotas, name.as_bytes())?;
        Ok(quota.unwrap_or_default())
    }

    /// Replaces the quota of a swarm.
    pub fn put_swarm_quota(&mut self, name: &str, quota: &SwarmQuota) {
        self.put(Table::SwarmQuotas, name.as_bytes(), quota);
    }

    /// Inserts a revocation.
    pub fn insert_revocation(&mut self, revocation: &Revocation) -> Result<(), StoreError> {
        self.put(Table::Revocations, &revocation_key(revocation), revocation);
        self.changed(ChangeKind::RevocationAdded);
        self.change_cluster(|cluster| cluster.revocations += 1)
    }

    /// Removes at most `limit` revocations that have ended, the oldest first.
    pub fn forget_ended_revocations(&mut self, limit: usize) -> Result<(), StoreError> {
        if self.cluster()?.is_none_or(|c| c.revocations == 0) {
            return Ok(());
        }
        for (key, bytes) in self.pairs(Table::Revocations, &[], limit)? {
            if decode::<Revocation>(Table::Revocations, &bytes)?.until >= self.now() {
                break;
            }
            self.remove(Table::Revocations, &key);
            self.change_cluster(|c| c.revocations = c.revocations.saturating_sub(1))?;
        }
        Ok(())
    }
}

/// Key of a revocation in its table. Times are positive, so their bytes have the order of their values.
pub(crate) fn revocation_key(revocation: &Revocation) -> Vec<u8> {
    let Revocation {
        until, sequence, ..
    } = revocation;
    [until.to_be_bytes(), sequence.to_be_bytes()].concat()
}
