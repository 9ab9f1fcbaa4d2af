//! Locks and rekeys.

use super::{Table, Txn};
use crate::feed::ChangeKind;
use crate::model::{Lock, LockKind};
use crate::store::StoreError;

impl Txn<'_> {
    /// Every lock.
    pub fn locks(&self) -> Result<Vec<Lock>, StoreError> {
        self.records(Table::Locks, &[], usize::MAX / 4)
    }

    /// The locks of one target, by owner.
    pub fn locks_of(&self, kind: LockKind, target: &str) -> Result<Vec<Lock>, StoreError> {
        self.records(Table::Locks, &kind.key_prefix(target), usize::MAX / 4)
    }

    /// The stored lock with the same kind, target and owner.
    pub fn same_lock(&self, lock: &Lock) -> Result<Option<Lock>, StoreError> {
        self.get(Table::Locks, &lock.row_key())
    }

    /// Inserts or replaces a lock.
    pub fn put_lock(&mut self, lock: &Lock) {
        self.put(Table::Locks, &lock.row_key(), lock);
        self.changed(ChangeKind::LocksChanged);
    }

    /// Removes a lock.
    pub fn remove_lock(&mut self, lock: &Lock) {
        self.remove(Table::Locks, &lock.row_key());
        self.changed(ChangeKind::LocksChanged);
    }
}
