//! Swarms, their quotas, the revocations and the used proof tokens, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_identity::swarm::{ancestors, revoked_with};

use super::{text, value_of};
use crate::command::UseProof;
use crate::model::{Revocation, Swarm, SwarmQuota};
use crate::store::StoreError;
use crate::view::{Table, used_proof_key};

/// Everything about swarms.
#[derive(Debug, Default)]
pub struct Swarms {
    by_name: BTreeMap<String, Arc<Swarm>>,
    by_prefix: BTreeMap<String, Arc<Swarm>>,
    quotas: BTreeMap<String, SwarmQuota>,
    /// By insertion sequence.
    revocations: BTreeMap<u64, Arc<Revocation>>,
    /// End and insertion sequence of the revocations that are not withdrawn, by path.
    revoked: BTreeMap<String, BTreeSet<(i64, u64)>>,
    /// Keys of their rows, which begin with the expiry.
    pub(super) used_proofs: BTreeSet<Vec<u8>>,
}

impl Swarms {
    /// Swarm by name.
    pub fn get(&self, name: &str) -> Option<&Arc<Swarm>> {
        self.by_name.get(name)
    }

    /// Every swarm, by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Swarm>> {
        self.by_name.values()
    }

    /// Whether there is neither a swarm nor a revocation.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty() && self.revocations.is_empty()
    }

    /// The swarm whose prefix a path begins with.
    pub fn of_path(&self, path: &str) -> Option<&Arc<Swarm>> {
        ancestors(path).find_map(|prefix| self.by_prefix.get(prefix))
    }

    /// Quota of a swarm; `None` before its first claim.
    pub fn quota(&self, name: &str) -> Option<&SwarmQuota> {
        self.quotas.get(name)
    }

    /// A revocation that applies to this path at the Unix second `now`.
    pub fn revocation_of(&self, path: &str, now: i64) -> Option<&Arc<Revocation>> {
        let mut latest = revoked_with(path).filter_map(|path| self.revoked.get(&*path)?.last());
        let (_, sequence) = latest.find(|(until, _)| *until >= now)?;
        self.revocations.get(sequence)
    }

    /// Revocations that were inserted after `sequence`, in that order. Some may have ended or be
    /// withdrawn.
    pub fn revocations_after(
        &self,
        sequence: u64,
    ) -> impl DoubleEndedIterator<Item = &Arc<Revocation>> {
        let later = self.revocations.range(sequence.saturating_add(1)..);
        later.map(|(_, revocation)| revocation)
    }

    /// Whether at least `count` revocations with such a path have not ended. Withdrawn ones count.
    pub fn has_revocations(&self, count: u64, now: i64, has_path: impl Fn(&str) -> bool) -> bool {
        let all = self.revocations.values();
        all.len() as u64 >= count
            && all.filter(|r| r.until >= now && has_path(&r.path)).count() as u64 >= count
    }

    /// Whether the log has this proof token as used.
    pub fn is_proof_used(&self, proof: &UseProof) -> bool {
        self.used_proofs.contains(&used_proof_key(proof))
    }

    /// Number of recorded proof tokens. Some may have expired.
    pub fn used_proof_count(&self) -> usize {
        self.used_proofs.len()
    }

    /// Whether recording a proof token at the Unix second `now` would remove an older one.
    pub fn has_ended_proof(&self, now: i64) -> bool {
        let ended = now.saturating_sub(Revocation::MARGIN).to_be_bytes();
        let oldest = self.used_proofs.first();
        oldest.is_some_and(|key| key.as_slice() < ended.as_slice())
    }

    /// Takes over a row of one of the four tables; `None` removes it.
    pub(super) fn absorb(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        match table {
            Table::Swarms => self.set_swarm(text(table, key)?, value_of(table, value)?),
            Table::SwarmQuotas => {
                let name = text(table, key)?;
                match value_of(table, value)? {
                    Some(quota) => self.quotas.insert(name, quota),
                    None => self.quotas.remove(&name),
                };
            }
            Table::UsedProofs => {
                match value {
                    Some(_) => self.used_proofs.insert(key.to_vec()),
                    None => self.used_proofs.remove(key),
                };
            }
            _ => {
                let sequence = key.last_chunk().copied().map(u64::from_be_bytes);
                let short = || StoreError::corrupt("key of a revocation is too short");
                self.set_revocation(sequence.ok_or_else(short)?, value_of(table, value)?);
            }
        }
        Ok(())
    }

    fn set_swarm(&mut self, name: String, swarm: Option<Swarm>) {
        // Rows of one batch arrive by name: another swarm may have taken the prefix already.
        if let Some(old) = self.by_name.remove(&name)
            && self.by_prefix.get(&old.prefix) == Some(&old)
        {
            self.by_prefix.remove(&old.prefix);
        }
        if let Some(swarm) = swarm.map(Arc::new) {
            let prefix = swarm.prefix.clone();
            self.by_prefix.insert(prefix, Arc::clone(&swarm));
            self.by_name.insert(name, swarm);
        }
    }

    fn set_revocation(&mut self, sequence: u64, revocation: Option<Revocation>) {
        if let Some(old) = self.revocations.remove(&sequence)
            && let Some(of_path) = self.revoked.get_mut(&old.path)
        {
            of_path.remove(&(old.until, sequence));
            if of_path.is_empty() {
                self.revoked.remove(&old.path);
            }
        }
        if let Some(revocation) = revocation {
            if !revocation.is_withdrawn() {
                let of_path = self.revoked.entry(revocation.path.clone()).or_default();
                of_path.insert((revocation.until, sequence));
            }
            self.revocations.insert(sequence, Arc::new(revocation));
        }
    }
}
