//! Locks, bans, suspensions and revocations that a restore applies to the state of an older backup.
//!
//! The cluster has authorized each of them already, so no rights or limits are checked again. They never
//! enter the Raft log: the first node of the new cluster applies them before it starts.

use super::{agent, department, lock};
use crate::command::{AgentPath, AuthorityName, DepartmentName, ImportBan};
use crate::model::{Authority, AuthorityKind, AuthorityStatus, Lock};
use crate::store::StoreError;
use crate::view::Txn;

/// A change that stops a credential, or the lift of such a change.
#[derive(Clone, Debug, PartialEq)]
pub enum Withdrawal {
    /// A lock or a rekey.
    Lock(Lock),
    /// This lock was lifted, or has ended.
    Unlock(Lock),
    /// Also for an agent that the state does not have, because it could attest again.
    Ban(ImportBan),
    /// Applies only to a banned or locked agent, whose stolen SVID would otherwise work again after the lift.
    /// Other evictions may be the accident that the restore is meant to undo.
    Evict(AgentPath),
    /// Suspends a department.
    Suspend(DepartmentName),
    /// Ends a suspension.
    Resume(DepartmentName),
    /// The key of an authority may be stolen.
    MarkCompromised(AuthorityName),
    /// Revokes an authority, whatever its status is.
    Revoke(AuthorityName),
    /// Removes an upstream root or a downstream cluster's key from the trust bundle.
    RemoveFromBundle(AuthorityName),
}

/// The result of applying a [`Withdrawal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithdrawalResult {
    /// It has changed the state.
    Applied,
    /// The state has nothing that it applies to.
    Unchanged,
}

impl Withdrawal {
    /// Whether it can allow something that was refused.
    pub fn is_lift(&self) -> bool {
        matches!(self, Self::Unlock(_) | Self::Evict(_) | Self::Resume(_))
    }

    /// Changes an authority as a restore does, so that a caller can look for a usable root beforehand.
    pub fn apply_to_authority(&self, authority: &mut Authority) {
        let is_named =
            |name: &AuthorityName| name.kind == authority.kind && name.id == authority.id;
        match self {
            Self::MarkCompromised(name) if is_named(name) => authority.compromised = true,
            Self::Revoke(name) if is_named(name) => revoke(authority),
            Self::RemoveFromBundle(root)
                if root.kind == i32::from(AuthorityKind::X509)
                    && authority.has_upstream_root()
                    && authority.upstream_root == root.id =>
            {
                revoke(authority);
            }
            _ => {}
        }
    }

    /// Refusals are ignored: they mean that the object is newer than the state.
    pub(crate) fn apply(&self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        match self {
            Self::Lock(lock) => set_lock(txn, lock.clone())?,
            Self::Unlock(lifted) => {
                let stored = txn.same_lock(lifted)?;
                if let Some(lock) = stored.filter(|lock| lock.created_at <= lifted.created_at) {
                    lock::remove(txn, &lock)?;
                }
            }
            Self::Ban(ban) => {
                let _ = agent::import_ban(txn, ban)?;
            }
            Self::Evict(name) => {
                if txn
                    .agent(&name.path)?
                    .is_some_and(|agent| agent.is_banned())
                {
                    let _ = agent::delete(txn, name)?;
                    txn.update_sets()?;
                }
            }
            Self::Suspend(name) | Self::Resume(name) => {
                let _ = department::suspend(txn, name, !self.is_lift())?;
            }
            Self::MarkCompromised(name) | Self::Revoke(name) => {
                self.change_authorities(txn, name)?
            }
            Self::RemoveFromBundle(name) => {
                for key in txn.bundle_authorities_named(name.kind, &name.id)? {
                    txn.remove_bundle_authority(&key);
                    txn.bundle_changed()?;
                }
                self.change_authorities(txn, name)?;
            }
        }
        Ok(())
    }

    fn change_authorities(
        &self,
        txn: &mut Txn<'_>,
        name: &AuthorityName,
    ) -> Result<(), StoreError> {
        for before in txn.authorities(name.kind)? {
            let mut authority = before.clone();
            self.apply_to_authority(&mut authority);
            if authority != before {
                txn.put_authority(&authority);
                txn.bundle_changed()?;
            }
        }
        Ok(())
    }
}

fn revoke(authority: &mut Authority) {
    if authority.status() != AuthorityStatus::Revoked {
        authority.set_status(AuthorityStatus::Revoked);
        authority.tainted = true;
        authority.vacant = false;
    }
}

/// Never weakens a stored lock. A new one lasts for its whole duration again, because only running time
/// counts, and the state does not know how long the cluster ran after the backup.
fn set_lock(txn: &mut Txn<'_>, mut lock: Lock) -> Result<(), StoreError> {
    let time = txn.time();
    let created_ms = lock.created_at.saturating_mul(1_000);
    lock.origin_ms = time
        .origin_ms()
        .map(|_| created_ms.saturating_sub(time.running().0));
    if let Some(stored) = txn.same_lock(&lock)? {
        if stored.created_at == lock.created_at {
            lock.created_by = stored.created_by;
            lock.origin_ms = stored.origin_ms;
        }
        lock.until = match stored.until == 0 || lock.until == 0 {
            true => 0,
            false => lock.until.max(stored.until),
        };
        lock.renew_before = lock.renew_before.max(stored.renew_before);
        lock.postponed_cutoff = lock.postponed_cutoff.max(stored.postponed_cutoff);
        lock.closed.extend(stored.closed);
        lock.closed.sort();
        lock.closed.dedup();
    }
    // The holders of a rekeyed ID have had their time to renew.
    lock.refuse_before = lock.renew_before;
    // A department that gets this name later must not lift the lock.
    if txn.department(&lock.department)?.is_none() {
        lock.department.clear();
    }
    lock::put(txn, &lock).map(drop)
}
