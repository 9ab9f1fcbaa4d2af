//! The changes that took access away, as a restore applies them to the state of an older backup.
//!
//! The cluster has authorized each of them already, so no rights or limits are checked again. They never
//! enter the Raft log: the first node of the new cluster applies them before it starts.

use super::narrowing::{Bound, DefaultTtls};
use super::{agent, department, federation, host, lock, retirement, revocation};
use crate::command::{
    Actor, AgentPath, AuthorityName, Command, DeleteSwarm, DepartmentName, ImportBan,
    WithdrawRevocation,
};
use crate::model::{
    Authority, AuthorityKind, AuthorityStatus, Binding, BundleAuthority, Child, Department, Lock,
    RetiredCluster,
};
use crate::store::StoreError;
use crate::view::{Table, Txn};

/// A change that takes access away, the lift of such a change, or a record that a host or a department needs after the restore.
#[derive(Clone, Debug)]
pub enum Withdrawal {
    /// A lock or a rekey.
    Lock(Lock),
    /// This lock was lifted, or has ended.
    Unlock(Lock),
    /// Also for an agent that the state does not have, because it could attest again.
    Ban(ImportBan),
    /// Evicts an agent.
    Evict {
        /// Its path.
        path: String,
        /// It was banned, and may attest again now. Without this, a banned agent stays.
        lifts_ban: bool,
    },
    /// Deletes an object.
    Delete(Object),
    /// Takes away what an object allows beyond its later values.
    Narrow(Bound),
    /// Revokes the identities of a swarm below a path.
    RevokeInSwarm {
        /// The path.
        path: String,
        /// Unix second of the revocation.
        at: i64,
        /// See [`crate::model::Revocation::until`].
        until: i64,
    },
    /// Withdraws the revocation of this path.
    EndRevocation(String),
    /// Suspends a department.
    Suspend(DepartmentName),
    /// Ends a suspension.
    Resume(DepartmentName),
    /// Retires a department's cluster.
    RetireCluster(RetiredCluster),
    /// A department's cluster has removed the server whose agent has this path.
    RemoveServer(String),
    /// Records that a department has a cluster. That admits none of its servers.
    NoteCluster {
        /// The path of the department's servers.
        path: String,
        /// The ID of the cluster.
        cluster_id: String,
    },
    /// Creates a department that is newer than the state, so that its cluster gets the same limits again.
    RecreateDepartment(Box<Department>),
    /// The key of an authority may be stolen.
    MarkCompromised(AuthorityName),
    /// Revokes an authority, whatever its status is.
    Revoke(AuthorityName),
    /// Removes an upstream root or a downstream cluster's key from the trust bundle.
    RemoveFromBundle(AuthorityName),
    /// Keeps a root in the trust bundle that is newer than the state, because workloads have SVIDs from it.
    KeepRoot(BundleAuthority),
    /// Registers the lasting key of an agent that has none. Without it, the agent could not return if its SVID is from a
    /// root that the state lacks.
    RegisterLastingKey {
        /// The agent's path.
        path: String,
        /// SHA-256 of the public key.
        key_sha256: [u8; 32],
    },
}

/// An object that gives access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Object {
    /// By its ID.
    Entry(String),
    /// A role of a subject.
    Binding(Binding),
    /// By its name.
    Department(String),
    /// By its name.
    Swarm(String),
    /// By its trust domain.
    FederatedBundle(String),
    /// By its trust domain.
    Relationship(String),
    /// By the path of its name.
    HostGroup(String),
}

/// The result of applying a [`Withdrawal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithdrawalResult {
    /// It has changed the state.
    Applied,
    /// It has deleted the object, which has become another one since.
    Deleted,
    /// The state has nothing that it applies to.
    Unchanged,
}

impl Withdrawal {
    /// Whether it can allow something that was refused.
    pub fn is_lift(&self) -> bool {
        matches!(
            self,
            Self::Unlock(_)
                | Self::Evict {
                    lifts_ban: true,
                    ..
                }
                | Self::Resume(_)
                | Self::EndRevocation(_)
                | Self::RegisterLastingKey { .. }
                | Self::RecreateDepartment(_)
                | Self::KeepRoot(_)
        )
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
    pub(crate) fn apply(
        &self,
        txn: &mut Txn<'_>,
        defaults: DefaultTtls,
    ) -> Result<WithdrawalResult, StoreError> {
        let mut result = WithdrawalResult::Applied;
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
            Self::Evict { path, lifts_ban } => {
                if txn
                    .agent(path)?
                    .is_some_and(|agent| *lifts_ban || !agent.is_banned_for_good())
                {
                    let _ = agent::delete(txn, &AgentPath { path: path.clone() })?;
                }
            }
            Self::Delete(object) => object.delete(txn)?,
            Self::Narrow(bound) => {
                if !bound.narrow(txn, defaults)? {
                    bound.object().delete(txn)?;
                    result = WithdrawalResult::Deleted;
                }
            }
            Self::RevokeInSwarm { path, at, until } => revocation::repeat(txn, path, *at, *until)?,
            Self::EndRevocation(path) => {
                let _ = revocation::withdraw(txn, &WithdrawRevocation { path: path.clone() })?;
            }
            Self::Suspend(name) | Self::Resume(name) => {
                let _ = department::suspend(txn, name, !self.is_lift())?;
            }
            Self::RetireCluster(retired) => retirement::repeat(txn, retired)?,
            Self::RemoveServer(path) => {
                if let Some(mut agent) = txn.agent(path)?
                    && let Some(member) = &mut agent.member
                {
                    member.removed = true;
                    member.refused = true;
                    txn.put_agent(&agent);
                }
            }
            Self::NoteCluster { path, cluster_id } => {
                let cluster = Child {
                    path: path.clone(),
                    cluster_id: cluster_id.clone(),
                    ..Child::default()
                };
                retirement::note_cluster(txn, &cluster, &[], false)?;
            }
            Self::RecreateDepartment(later) => department::recreate(txn, later)?,
            Self::KeepRoot(root) => {
                let sequence = txn.next_sequence()?;
                txn.put_bundle_authority(&BundleAuthority {
                    sequence,
                    ..root.clone()
                });
                txn.bundle_changed()?;
            }
            Self::RegisterLastingKey { path, key_sha256 } => {
                if let Some(mut agent) = txn.agent(path)?
                    && agent.lasting_key.is_empty()
                {
                    agent.lasting_key = key_sha256.to_vec();
                    agent.is_lasting_key_newer = true;
                    txn.put_agent(&agent);
                }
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
        txn.update_sets()?;
        host::remember_entries(txn)?;
        Ok(result)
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

impl Object {
    fn delete(&self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        match self {
            Self::Entry(id) => {
                if let Some(entry) = txn.entry(id)? {
                    txn.remove_entry(&entry);
                }
            }
            Self::Binding(binding) => {
                if txn.bindings_of(&binding.subject)?.contains(binding) {
                    txn.remove_binding(binding);
                }
            }
            // It cannot be deleted while it has entries or hosts, such as those that the cluster has pruned since.
            Self::Department(name) => {
                let name = DepartmentName { name: name.clone() };
                let _ = department::suspend(txn, &name, true)?;
                let _ = department::delete(txn, &name)?;
            }
            Self::Swarm(name) => {
                let _ = revocation::delete_swarm(txn, &DeleteSwarm { name: name.clone() })?;
            }
            Self::FederatedBundle(name) => federation::end_trust(txn, name)?,
            Self::Relationship(name) => {
                if txn.relationship(name)?.is_some() {
                    txn.remove_relationship(name);
                }
            }
            Self::HostGroup(path) => {
                if txn
                    .host_groups(path)?
                    .iter()
                    .any(|group| group.path == *path)
                {
                    txn.set_host_group(path, false);
                }
            }
        }
        Ok(())
    }
}

/// Counts a command by which a person may have taken access away. Locks and authorities need no count, because a
/// backup has their digest.
pub(super) fn count(
    txn: &mut Txn<'_>,
    actor: Option<&Actor>,
    command: &Command,
) -> Result<(), StoreError> {
    const GIVE_ACCESS: [Table; 10] = [
        Table::Entries,
        Table::Agents,
        Table::Bindings,
        Table::Departments,
        Table::Swarms,
        Table::Revocations,
        Table::FederatedBundles,
        Table::Relationships,
        Table::HostGroups,
        Table::RetiredClusters,
    ];
    let may_withdraw = match command {
        Command::RevokeInSwarm(revoke) => revoke.minter.is_empty(),
        Command::ApplySet(_)
        | Command::BanAgent(_)
        | Command::DeleteAgent(_)
        | Command::DeleteDepartment(_)
        | Command::DeleteEntries(_)
        | Command::DeleteFederatedBundles(_)
        | Command::DeleteRelationships(_)
        | Command::DeleteSwarm(_)
        | Command::ImportBan(_)
        | Command::RetireChild(_)
        | Command::SetFederatedBundles(_)
        | Command::SetHostGroup(_)
        | Command::SuspendDepartment(_)
        | Command::Unbind(_)
        | Command::UpdateDepartment(_)
        | Command::UpdateEntries(_)
        | Command::UpdateFederatedBundles(_)
        | Command::UpdateRelationships(_)
        | Command::UpdateSwarm(_) => true,
        _ => false,
    };
    if may_withdraw
        && actor
            .is_some_and(|actor| ![Actor::AUTOMATIC, Actor::REGISTRAR].contains(&actor.id.as_str()))
        && GIVE_ACCESS.into_iter().any(|table| txn.has_written(table))
        && txn.is_upgraded()?
    {
        txn.change_cluster(|cluster| cluster.withdrawals += 1)?;
    }
    Ok(())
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
