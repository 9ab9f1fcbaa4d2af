//! Locks and rekeys.

use super::{Table, Txn};
use crate::feed::ChangeKind;
use crate::model::{Agent, ClosedOrigin, Lock, LockKind, Origin};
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

    /// The locks and bans that close an origin.
    pub fn closures_of(&self, origin: &Origin) -> Result<Vec<ClosedOrigin>, StoreError> {
        self.records(Table::ClosedOrigins, &origin.key_prefix(), usize::MAX / 4)
    }

    /// Closes an origin until its lock or its banned agent is removed.
    pub(crate) fn close_origin(&mut self, closed: &ClosedOrigin) {
        self.put(Table::ClosedOrigins, &closed.row_key(), closed);
    }

    /// Opens the origin that the agent's ban has closed, and returns it.
    pub(crate) fn open_banned_origin(
        &mut self,
        agent: &Agent,
    ) -> Result<Option<Origin>, StoreError> {
        let Some(key) = ClosedOrigin::of_ban(agent, self.is_upgraded()?).map(|c| c.row_key())
        else {
            return Ok(None);
        };
        let stored: Option<ClosedOrigin> = self.get(Table::ClosedOrigins, &key)?;
        self.remove(Table::ClosedOrigins, &key);
        Ok(stored.map(|closed| closed.origin))
    }

    /// Inserts or replaces a lock. If the stored one closes other origins, remove it first.
    pub fn put_lock(&mut self, lock: &Lock) {
        for closed in ClosedOrigin::of_lock(lock) {
            self.close_origin(&closed);
        }
        self.put(Table::Locks, &lock.row_key(), lock);
        self.changed(ChangeKind::LocksChanged);
    }

    /// Removes a lock.
    pub fn remove_lock(&mut self, lock: &Lock) {
        for closed in ClosedOrigin::of_lock(lock) {
            self.remove(Table::ClosedOrigins, &closed.row_key());
        }
        self.remove(Table::Locks, &lock.row_key());
        self.changed(ChangeKind::LocksChanged);
    }
}
