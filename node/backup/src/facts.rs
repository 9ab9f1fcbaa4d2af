//! The authorities, locks and members of a backup.

use std::collections::BTreeSet;
use std::io::{BufReader, Read};

use aws_lc_rs::digest::{SHA256, digest};
use chancery_raft_store::directory::Revision;
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, BundleAuthority, Lock, Member, Rotations,
};
use chancery_raft_store::store::StoreError;
use chancery_raft_store::survivor::StoreSummary;
use chancery_raft_store::view::Table;
use chancery_raft_store::{Directory, snapshot};
use prost::Message as _;

/// Most roots in [`Facts::tainted_roots`]. They are part of each status that a member sends.
const TAINTED_ROOTS_MAX: usize = 64;

/// What decides whether hosts can continue after a restore.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Of all kinds.
    pub authorities: Vec<Authority>,
    /// The keys of others in the trust bundle.
    pub bundle_authorities: Vec<BundleAuthority>,
    /// Hosts know their addresses.
    pub members: Vec<Member>,
    /// The members that were locked as stolen.
    pub stolen_nodes: Vec<u64>,
    locks: Vec<Lock>,
}

impl Facts {
    /// Reads a state whose rows are verified.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(state: impl Read) -> Result<Self, StoreError> {
        let mut facts = Self::default();
        snapshot::decode(BufReader::new(state), |_, rows| {
            for (key, value) in rows {
                let value = value.as_deref().unwrap_or_default();
                match Table::of(&key) {
                    Some((Table::Authorities, _)) => {
                        facts.authorities.extend(Authority::decode(value))
                    }
                    Some((Table::BundleAuthorities, _)) => facts
                        .bundle_authorities
                        .extend(BundleAuthority::decode(value)),
                    Some((Table::Members, _)) => facts.members.extend(Member::decode(value)),
                    Some((Table::Locks, _)) => facts.locks.extend(Lock::decode(value)),
                    Some((Table::Rotations, _)) => {
                        facts.stolen_nodes =
                            Rotations::decode(value).unwrap_or_default().stolen_nodes
                    }
                    _ => {}
                }
            }
            Ok(())
        })?;
        Ok(facts)
    }

    /// Those of a node that a cluster recovers from, without its locks.
    pub fn of_survivor(survivor: &StoreSummary) -> Self {
        Self {
            authorities: survivor.authorities.clone(),
            bundle_authorities: survivor.bundle_authorities.clone(),
            members: survivor.members.clone(),
            ..Self::default()
        }
    }

    /// The X.509 authorities with which a restored server can continue if it has their keys, the best first. Those that
    /// do not sign come last; hosts trust them too.
    pub fn signing_authorities(&self, now: i64) -> impl Iterator<Item = &Authority> {
        let mut all = Vec::from_iter(self.authorities.iter().filter(|authority| {
            let is_suspect = authority.tainted || authority.compromised;
            authority.kind() == AuthorityKind::X509
                && now < authority.expires_at
                && match authority.status() {
                    // A shared one still signs until it is replaced.
                    AuthorityStatus::Active => authority.node_id == 0 || !is_suspect,
                    AuthorityStatus::Old if authority.can_be_inherited() => true,
                    AuthorityStatus::Prepared | AuthorityStatus::Old => {
                        !is_suspect && !authority.upstream_tainted && !authority.is_from_future(now)
                    }
                    AuthorityStatus::Revoked | AuthorityStatus::Unspecified => false,
                }
        }));
        all.sort_by_key(|a| {
            (
                a.status() != AuthorityStatus::Active && !a.can_be_inherited(),
                std::cmp::Reverse(a.sequence),
            )
        });
        all.into_iter()
    }

    /// The IDs of the roots that a restored server would not use, so that their revocation does this backup no harm.
    /// Those that are not revoked yet come first.
    pub fn tainted_roots(&self) -> impl Iterator<Item = &str> {
        let is_tainted_root = |a: &&Authority| a.kind() == AuthorityKind::X509 && a.tainted;
        let mut roots = Vec::from_iter(self.authorities.iter().filter(is_tainted_root));
        roots.sort_by_key(|a| {
            (
                a.status() == AuthorityStatus::Revoked,
                std::cmp::Reverse(a.sequence),
            )
        });
        roots.into_iter().take(TAINTED_ROOTS_MAX).map(|a| &*a.id)
    }

    /// Differs after each change that a restore should not undo.
    pub fn fingerprint(&self) -> String {
        fingerprint(self.authorities.iter(), self.locks.iter())
    }
}

/// Whether authorities or locks have changed since the backup with this fingerprint. An empty one stands for no backup.
pub fn is_outdated(of_backup: &str, directory: &Directory) -> bool {
    Comparison::default().is_outdated(of_backup, directory)
}

/// Compares backups with the state. It reads the authorities and locks only after they have changed.
#[derive(Default)]
pub(crate) struct Comparison {
    revision: Option<Revision>,
    fingerprint: String,
}

impl Comparison {
    /// See [`is_outdated`].
    pub(crate) fn is_outdated(&mut self, of_backup: &str, directory: &Directory) -> bool {
        if of_backup.is_empty() {
            return false;
        }
        let revision = directory.revision(&[Table::Authorities, Table::Locks]);
        if self.revision.replace(revision) != Some(revision) {
            let authorities = AuthorityKind::ALL
                .into_iter()
                .flat_map(|kind| directory.authorities_of(kind));
            self.fingerprint = fingerprint(authorities.map(|a| &**a), directory.locks().after(&[]));
        }
        of_backup != self.fingerprint
    }
}

fn fingerprint<'a>(
    authorities: impl Iterator<Item = &'a Authority>,
    locks: impl Iterator<Item = &'a Lock>,
) -> String {
    let lines: BTreeSet<_> = authorities
        .map(|a| format!("{} {} {} {}\n", a.id, a.status, a.tainted, a.compromised))
        .chain(locks.map(|lock| {
            format!(
                "{} {} {} {}\n",
                lock.kind, lock.target, lock.created_at, lock.until
            )
        }))
        .collect();
    hex::encode(digest(&SHA256, String::from_iter(lines).as_bytes()))
}
