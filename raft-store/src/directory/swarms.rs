//! Swarms, their quotas and the revocations, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_identity::swarm::ancestors;

use super::{text, value_of};
use crate::model::{Revocation, Swarm, SwarmQuota};
use crate::store::StoreError;
use crate::view::Table;

/// Everything about swarms.
#[derive(Debug, Default)]
pub struct Swarms {
    by_name: BTreeMap<String, Arc<Swarm>>,
    by_prefix: BTreeMap<String, Arc<Swarm>>,
    quotas: BTreeMap<String, SwarmQuota>,
    /// By insertion sequence.
    revocations: BTreeMap<u64, Arc<Revocation>>,
    /// End and insertion sequence of the revocations, by path.
    revoked: BTreeMap<String, BTreeSet<(i64, u64)>>,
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
        let mut latest = ancestors(path).filter_map(|path| self.revoked.get(path)?.last());
        let (_, sequence) = latest.find(|(until, _)| *until >= now)?;
        self.revocations.get(sequence)
    }

    /// Revocations that were inserted after `sequence`, in that order. Some may have ended.
    pub fn revocations_after(
        &self,
        sequence: u64,
    ) -> impl DoubleEndedIterator<Item = &Arc<Revocation>> {
        let later = self.revocations.range(sequence.saturating_add(1)..);
        later.map(|(_, revocation)| revocation)
    }

    /// Takes over a row of one of the three tables; `None` removes it.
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
            let of_path = self.revoked.entry(revocation.path.clone()).or_default();
            of_path.insert((revocation.until, sequence));
            self.revocations.insert(sequence, Arc::new(revocation));
        }
    }
}
