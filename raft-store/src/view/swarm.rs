//! Swarms, their quotas, and the used proof tokens of their agents.

use chancery_identity::swarm::is_within;

use super::{Lookup, Table, Txn, decode};
use crate::command::UseProof;
use crate::feed::ChangeKind;
use crate::model::{Entry, Revocation, Swarm, SwarmQuota};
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

    /// Whether `path` is the prefix of a swarm or below one.
    pub fn is_in_swarm(&self, path: &str) -> Result<bool, StoreError> {
        let none_before = self.base.is_absent(Lookup::SwarmCovering(path));
        for (_, bytes) in self.pairs_unless(none_before, Table::Swarms, &[], Swarm::COUNT_MAX)? {
            if is_within(path, &decode::<Swarm>(Table::Swarms, &bytes)?.prefix) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the SPIFFE path of an entry is `prefix` or below it. If so, it reads all entries, so
    /// the proposer should check its own state first.
    pub fn has_entry_within(&self, prefix: &str) -> Result<bool, StoreError> {
        let none_before = self.base.is_absent(Lookup::EntryWithin(prefix));
        for (_, bytes) in self.pairs_unless(none_before, Table::Entries, &[], usize::MAX / 4)? {
            if is_within(
                &decode::<Entry>(Table::Entries, &bytes)?.spiffe_path,
                prefix,
            ) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Inserts or replaces a swarm.
    pub fn put_swarm(&mut self, swarm: &Swarm) {
        self.put(Table::Swarms, swarm.name.as_bytes(), swarm);
    }

    /// Removes a swarm with its quota.
    pub fn remove_swarm(&mut self, name: &str) {
        self.remove(Table::Swarms, name.as_bytes());
        self.remove(Table::SwarmQuotas, name.as_bytes());
        self.changed(ChangeKind::SwarmRemoved);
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

    /// Whether the proof token is recorded as used.
    pub fn is_proof_used(&self, proof: &UseProof) -> Result<bool, StoreError> {
        let found = self.get_bytes(Table::UsedProofs, &used_proof_key(proof))?;
        Ok(found.is_some())
    }

    /// Records a proof token as used.
    pub fn put_used_proof(&mut self, proof: &UseProof) {
        self.put_bytes(Table::UsedProofs, &used_proof_key(proof), Vec::new());
    }

    /// Removes at most `limit` proof tokens that have expired by every node's clock.
    pub fn forget_ended_proofs(&mut self, limit: usize) -> Result<(), StoreError> {
        let ended = self
            .settled()
            .unix_seconds()
            .saturating_sub(Revocation::MARGIN)
            .to_be_bytes();
        for key in self.keys(Table::UsedProofs, &[], limit)? {
            if key.as_slice() < ended.as_slice() {
                self.remove(Table::UsedProofs, &key);
            }
        }
        Ok(())
    }
}

/// Key of a proof token in its table. Times are positive, so their bytes have the order of their values.
pub(crate) fn used_proof_key(proof: &UseProof) -> Vec<u8> {
    [proof.expires_at.to_be_bytes().as_slice(), &proof.digest].concat()
}
