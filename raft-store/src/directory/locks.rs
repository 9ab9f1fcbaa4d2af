//! Locks and rekeys, in memory.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use chancery_identity::locks::{LOCKED, RefusedIds};

use super::departments::Counts;
use super::{Directory, value_of};
use crate::model::{Entry, Lock, LockKind};
use crate::standing::IdRights;
use crate::store::StoreError;
use crate::view::Table;

/// The locks and rekeys that are in force.
#[derive(Debug, Default)]
pub struct Locks {
    /// By row key.
    records: BTreeMap<Vec<u8>, Lock>,
    refused: Arc<RefusedIds>,
    /// Number of records by the path of their target, in any trust domain.
    paths: Counts,
}

impl Locks {
    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether a lock or a rekey may have the SPIFFE ID with this path; `false` is certain. Unlike a lookup by the whole
    /// ID it allocates nothing, so it can run for each entry of each agent.
    pub fn may_concern(&self, path: &str) -> bool {
        self.paths.get(path) > 0
    }

    /// Those after this row key; all after the empty one.
    pub fn after(&self, row_key: &[u8]) -> impl Iterator<Item = &Lock> + use<'_> {
        let after = self.records.range((Excluded(row_key.to_vec()), Unbounded));
        after.map(|(_, lock)| lock)
    }

    /// Those of one target, by owner.
    pub fn of<'a>(&'a self, kind: LockKind, target: &'a str) -> impl Iterator<Item = &'a Lock> {
        self.after(&kind.key_prefix(target))
            .take_while(move |lock| lock.kind() == kind && lock.target == target)
    }

    /// What verifiers refuse. While a caller holds a clone, a change moves it to another address.
    pub fn refused_ids(&self) -> &Arc<RefusedIds> {
        &self.refused
    }

    /// Takes over one row; `None` removes it.
    pub(super) fn absorb(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        let target = match value_of::<Lock>(Table::Locks, value)? {
            Some(lock) => {
                let target = lock.target.clone();
                self.paths.add(path_of(&target));
                if let Some(old) = self.records.insert(key.to_vec(), lock) {
                    self.paths.remove(path_of(&old.target));
                }
                target
            }
            None => {
                let target = self.records.remove(key).unwrap_or_default().target;
                self.paths.remove(path_of(&target));
                target
            }
        };
        let locks = self.of(LockKind::Id, &target).map(|_| LOCKED);
        let rekeys = self.of(LockKind::Rekey, &target).map(|r| r.refuse_before);
        let cutoff = locks.chain(rekeys).max().filter(|cutoff| *cutoff > 0);
        if self.refused.cutoffs().get(&target) != cutoff.as_ref() {
            Arc::make_mut(&mut self.refused).set(target, cutoff);
        }
        Ok(())
    }
}

/// Empty if the target is no SPIFFE ID with a path.
fn path_of(target: &str) -> &str {
    let rest = target.strip_prefix("spiffe://").unwrap_or_default();
    rest.find('/').map_or("", |at| &rest[at..])
}

impl Directory {
    /// Locks and rekeys.
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    /// The SPIFFE ID with this path in the cluster's trust domain.
    pub fn spiffe_id(&self, path: &str) -> String {
        format!("spiffe://{}{path}", self.cluster.trust_domain)
    }

    /// Whether the SPIFFE ID with this path is locked.
    pub(crate) fn is_locked(&self, path: &str) -> bool {
        self.locks.may_concern(path) && self.locks.refused.is_locked(&self.spiffe_id(path))
    }

    /// The Unix second from which credentials with this path count as renewed; 0 without a rekey.
    pub fn rekeyed_at(&self, path: &str) -> i64 {
        if !self.locks.may_concern(path) {
            return 0;
        }
        let id = self.spiffe_id(path);
        let rekeys = self.locks.of(LockKind::Rekey, &id);
        rekeys.map(|rekey| rekey.renew_before).max().unwrap_or(0)
    }

    pub(super) fn for_agent(&self, mut entries: Vec<Arc<Entry>>) -> Vec<Arc<Entry>> {
        if !self.locks.is_empty() {
            entries.retain(|entry| !self.is_locked(&entry.spiffe_path));
        }
        for entry in &mut entries {
            if !entry.admin
                && !entry.downstream
                && IdRights::of(self, &entry.spiffe_path).is_denied_to_delegates()
            {
                Arc::make_mut(entry).admin = true;
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn may_concern_is_true_while_any_record_has_the_path() -> Result<(), StoreError> {
        let [lock, rekey] = [LockKind::Id, LockKind::Rekey].map(|kind| Lock {
            kind: kind.into(),
            target: "spiffe://example.org/shop/web".into(),
            ..Lock::default()
        });
        let mut locks = Locks::default();
        for (record, is_stored, expected) in [
            (&lock, true, true),
            (&lock, true, true),
            (&rekey, true, true),
            (&lock, false, true),
            (&lock, false, true),
            (&rekey, false, false),
        ] {
            let row = is_stored.then(|| record.encode_to_vec());
            locks.absorb(&record.row_key(), row.as_deref())?;
            assert_eq!(locks.may_concern("/shop/web"), expected);
            assert!(!locks.may_concern("/shop"));
        }
        Ok(())
    }
}
