//! Downstream clusters and servers: their records, their JWT keys in the trust bundle, and the
//! removal of both.
//!
//! A key that its cluster no longer uses, or whose server is gone, must not be trusted. Such keys
//! are not kept for a day like others: they would pile up with every restart of a downstream
//! server.

use std::collections::BTreeSet;

use super::bundle::named;
use super::{Ruling, retirement, rotation};
use crate::command::{NoteChild, Outcome, PruneChildren, Refusal, RetireChild};
use crate::model::{
    AuditCheckpoint, AuthorityKind, AuthorityStatus, BundleAuthority, Child, ChildStanding,
    Cluster, Department, PastEpoch, TrustedRoots,
};
use crate::store::StoreError;
use crate::view::Txn;

/// Keys, and child records, that one command removes at most.
const REMOVED_MAX: usize = 256;
/// CA certificates that are searched for servers that are gone. If there are more, no server counts
/// as gone.
pub(super) const CAS_MAX: usize = 50_000;

pub(super) fn note(txn: &mut Txn<'_>, command: &NoteChild) -> Ruling {
    let Some(reported) = command.child.as_ref().filter(|child| is_complete(child)) else {
        return Ok(Err(Refusal::Malformed));
    };
    let (ids, needed) = (&command.jwt_key_ids, &command.x509_key_ids);
    let retired = &command.retired_x509_key_ids;
    let is_id = |id: &String| !id.is_empty() && id.len() <= BundleAuthority::ID_BYTES_MAX;
    let are_ids = |ids: &[String]| ids.len() <= Child::KEYS_MAX && ids.iter().all(is_id);
    if !are_ids(ids) || !are_ids(needed) || !are_ids(retired) {
        return Ok(Err(Refusal::Malformed));
    }
    if !is_downstream(txn, reported)? {
        return Ok(Err(Refusal::NotFound));
    }
    let known = txn.child(&reported.path, &reported.cluster_id)?;
    let tainted_key_ids = match &known {
        Some(known) => known.tainted_key_ids.clone(),
        // A cluster that was restored from a backup has a new ID, and its old keys.
        None => tainted_key_ids(txn, &reported.path)?,
    };
    if known.is_none() && !make_room(txn, &reported.path)? {
        return Ok(Err(Refusal::TooManyChildren));
    }
    let now = txn.now();
    let mut standing = known
        .as_ref()
        .map_or(ChildStanding::Current, Child::standing);
    if let Some(succession) = &command.succession {
        let past_ids = &succession.past_cluster_ids;
        if past_ids.len() > PastEpoch::KEPT
            || past_ids.iter().any(|id| id.len() > Child::TEXT_BYTES_MAX)
        {
            return Ok(Err(Refusal::Malformed));
        }
        if retirement::is_retired(txn, &reported.cluster_id, past_ids)? {
            return Ok(Err(Refusal::ClusterRetired));
        }
        let recorded = txn.children_of(&reported.path)?;
        let others;
        (standing, others) = succession.decide(reported, &Vec::from_iter(&recorded), now);
        let replaces = others
            .iter()
            .any(|(_, next)| *next == ChildStanding::Retired);
        retirement::note_cluster(txn, reported, past_ids, replaces)?;
        for (other, standing) in others {
            set_standing(txn, other, standing)?;
        }
    }
    if standing == ChildStanding::Retired {
        return Ok(Err(Refusal::ClusterRetired));
    }
    txn.put_child(&Child {
        standing: standing.into(),
        replaceable_until: known.as_ref().map_or(0, |known| known.replaceable_until),
        first_seen: known.map_or(now, |known| known.first_seen),
        last_seen: now,
        tainted_key_ids,
        ..reported.clone()
    });
    let mut outcome = Outcome::default();
    if command.reports_jwt_keys {
        let mut keys = txn.bundle_authorities()?;
        keys.retain(|key| key.is_unused(reported, ids, now));
        outcome.pruned = remove_keys(txn, keys)?;
    }
    if !needed.is_empty() {
        for mut ca in txn.downstream_cas(CAS_MAX)? {
            if ca.needs_release_change(reported, needed, retired, now) {
                ca.released = !ca.released;
                txn.put_downstream_ca(&ca);
            }
        }
    }
    Ok(Ok(outcome))
}

fn is_complete(child: &Child) -> bool {
    let texts = [&child.cluster_id, &child.name, &child.version];
    !child.path.is_empty()
        && !child.entry_id.is_empty()
        && AuditCheckpoint::are_within_limits(
            &child.audit_checkpoints,
            AuditCheckpoint::OF_CHILD_MAX,
        )
        && child
            .trusted_roots
            .iter()
            .all(TrustedRoots::is_within_limits)
        && texts.iter().all(|text| text.len() <= Child::TEXT_BYTES_MAX)
}

/// Whether the entry that it last called with still makes it a downstream server.
fn is_downstream(txn: &Txn<'_>, child: &Child) -> Result<bool, StoreError> {
    let entry = txn.entry(&child.entry_id)?;
    Ok(entry.is_some_and(|entry| entry.downstream && entry.spiffe_path == child.path))
}

/// Makes room for one more record of the path. A SPIFFE ID only ever displaces its own records.
fn make_room(txn: &mut Txn<'_>, path: &str) -> Result<bool, StoreError> {
    let (children, is_upgraded) = (txn.children()?, txn.is_upgraded()?);
    let same = children.iter().filter(|child| child.path == path);
    if same.clone().count() >= Child::OF_ONE_ID_MAX {
        if let Some(oldest) = same.min_by_key(|child| {
            (
                child.is_of_department() && child.is_current() && is_upgraded,
                child.last_seen,
            )
        }) {
            txn.remove_child(oldest)?;
        }
        return Ok(true);
    }
    Ok(children.len() < Child::COUNT_MAX)
}

pub(super) fn prune(txn: &mut Txn<'_>, command: &PruneChildren) -> Ruling {
    if command.unlisted.len() > PruneChildren::UNLISTED_MAX {
        return Ok(Err(Refusal::Malformed));
    }
    let now = txn.now();
    let settled = txn.settled().unix_seconds();
    let children = txn.children()?;
    let holders = txn.holders_of_cas(CAS_MAX)?;
    let mut gone: BTreeSet<&String> = command.unlisted.iter().collect();
    match &holders {
        Some(holders) => {
            let holding: BTreeSet<&String> = holders.iter().map(|(path, _)| path).collect();
            gone.retain(|path| !holding.contains(path));
        }
        None => gone.clear(),
    }
    for child in &children {
        if gone.contains(&child.path) && is_downstream(txn, child)? {
            gone.remove(&child.path);
        }
    }

    // A server that publishes keys has a CA certificate. The keys end with that certificate,
    // whether or not another server uses the same SPIFFE ID. If the record of a certificate may be
    // missing, a cluster that still reports counts as having one.
    let may_lack_cas = txn.cluster()?.is_some_and(Cluster::may_lack_downstream_cas);
    let reporting: BTreeSet<_> = children
        .iter()
        .filter(|child| may_lack_cas && child.is_reporting(now))
        .map(|child| (child.path.clone(), child.cluster_id.clone()))
        .collect();
    let is_orphan = |key: &BundleAuthority| {
        let by = (key.publisher.clone(), key.cluster_id.clone());
        let has_ca =
            reporting.contains(&by) || holders.as_ref().is_none_or(|all| all.contains(&by));
        key.is_published_key() && !has_ca && !key.is_fresh(now)
    };
    let mut keys = txn.bundle_authorities()?;
    keys.retain(|key| key.is_spent(settled) || is_orphan(key));
    keys.truncate(REMOVED_MAX);
    let mut outcome = Outcome {
        pruned: remove_keys(txn, keys)?,
        ..Outcome::default()
    };

    let kept = txn.bundle_authorities()?;
    let has_keys = |child: &Child| {
        let of_child = |key: &BundleAuthority| {
            (&key.publisher, &key.cluster_id) == (&child.path, &child.cluster_id)
        };
        kept.iter().any(of_child)
    };
    let is_forgotten = |child: &Child| {
        let name = (child.path.clone(), child.cluster_id.clone());
        child.last_seen.saturating_add(Child::REMOVED_AFTER) <= settled
            && holders
                .as_ref()
                .is_some_and(|holders| !holders.contains(&name))
    };
    let over = children
        .iter()
        .filter(|child| gone.contains(&child.path) || is_forgotten(child))
        .filter(|child| !has_keys(child));
    for child in over.take(REMOVED_MAX) {
        txn.remove_child(child)?;
        outcome.removed += 1;
    }
    Ok(Ok(outcome))
}

pub(super) fn retire(txn: &mut Txn<'_>, command: &RetireChild) -> Ruling {
    let keys = keys_of(txn, &command.path, &command.cluster_id)?;
    // A department's cluster has keys a moment before its first report.
    let is_unreported = !keys.is_empty()
        && !command.cluster_id.is_empty()
        && command.path.starts_with(Department::SERVERS)
        && txn.is_upgraded()?;
    let unreported = Child {
        path: command.path.clone(),
        cluster_id: command.cluster_id.clone(),
        first_seen: txn.now(),
        last_seen: txn.now(),
        ..Child::default()
    };
    let child = txn
        .child(&command.path, &command.cluster_id)?
        .or(is_unreported.then_some(unreported));
    let has_entry = match &child {
        Some(child) if txn.is_upgraded()? => txn
            .entries_named(&child.path)?
            .iter()
            .any(|entry| entry.downstream),
        Some(child) => is_downstream(txn, child)?,
        None => false,
    };
    let pruned = match &child {
        None if keys.is_empty() => return Ok(Err(Refusal::NotFound)),
        Some(child) if has_entry && txn.is_upgraded()? && !child.cluster_id.is_empty() => {
            set_standing(txn, child, ChildStanding::Retired)?
        }
        Some(_) if has_entry => return Ok(Err(Refusal::StillDownstream)),
        Some(child) => {
            txn.remove_child(child)?;
            remove_keys(txn, keys)?
        }
        None => remove_keys(txn, keys)?,
    };
    rotation::note_retired_cluster(txn, &command.path, &command.cluster_id)?;
    Ok(Ok(Outcome {
        pruned,
        ..Outcome::default()
    }))
}

fn keys_of(
    txn: &Txn<'_>,
    path: &str,
    cluster_id: &str,
) -> Result<Vec<BundleAuthority>, StoreError> {
    let mut keys = txn.bundle_authorities()?;
    keys.retain(|key| {
        key.is_published_key() && key.publisher == path && key.cluster_id == cluster_id
    });
    Ok(keys)
}

/// A retired cluster loses its enrolled servers, and its keys, which this returns.
pub(super) fn set_standing(
    txn: &mut Txn<'_>,
    child: &Child,
    standing: ChildStanding,
) -> Result<Vec<BundleAuthority>, StoreError> {
    // Its health is of no interest any more.
    txn.remove_child(child)?;
    txn.put_child(&Child {
        standing: standing.into(),
        ..child.clone()
    });
    if standing != ChildStanding::Retired {
        return Ok(Vec::new());
    }
    retirement::retire_one(txn, child)?;
    if let Some(mut department) = txn.department(
        child
            .path
            .strip_prefix(Department::SERVERS)
            .unwrap_or_default(),
    )? {
        for id in std::mem::take(&mut department.enrolled) {
            let agent = txn
                .entry(&id)?
                .map(|entry| txn.agent(&entry.parent_path))
                .transpose()?;
            match agent.flatten().and_then(|agent| agent.member) {
                Some(member) if member.cluster_id == child.cluster_id => {
                    super::department::remove_enrolled(txn, &department, &id)?;
                }
                _ => department.enrolled.push(id),
            }
        }
        txn.put_department(&department);
    }
    remove_keys(txn, keys_of(txn, &child.path, &child.cluster_id)?)
}

/// Whether a cluster may get CA certificates and publish keys. The first one of a department does that before its
/// first report.
pub(super) fn counts(txn: &Txn<'_>, path: &str, cluster_id: &str) -> Result<bool, StoreError> {
    if cluster_id.is_empty() || !txn.is_upgraded()? {
        return Ok(true);
    }
    if retirement::is_retired(txn, cluster_id, &[])? {
        return Ok(false);
    }
    Ok(match txn.child(path, cluster_id)? {
        Some(child) if child.is_of_department() => child.is_current(),
        Some(child) => child.standing() != ChildStanding::Retired,
        None => !txn
            .children_of(path)?
            .iter()
            .any(|other| other.is_of_department() && other.is_current()),
    })
}

/// Sets [`Child::replaceable_until`] of a department's clusters.
pub(super) fn allow_replacement(
    txn: &mut Txn<'_>,
    department: &Department,
    until: i64,
) -> Result<(), StoreError> {
    for child in txn.children_of(&department.server_path())? {
        if child.replaceable_until != until {
            txn.put_child(&Child {
                replaceable_until: until,
                ..child
            });
        }
    }
    Ok(())
}

/// Removes the keys that the servers of a department have published.
pub(super) fn remove_keys_of(txn: &mut Txn<'_>, department: &Department) -> Result<(), StoreError> {
    let mut keys = txn.bundle_authorities()?;
    keys.retain(|key| key.is_published_key() && department.has_server(&key.publisher));
    remove_keys(txn, keys)?;
    Ok(())
}

/// A cluster publishes its keys again if they are missing here. One that was disconnected between the taint and
/// the revocation would bring a stolen key back.
pub(super) fn record_taint(txn: &mut Txn<'_>, key: &BundleAuthority) -> Result<(), StoreError> {
    if !key.is_published_key() {
        return Ok(());
    }
    let mut children = txn.children()?;
    // A cluster publishes its first key before its first report.
    if !key.cluster_id.is_empty()
        && children.len() < Child::COUNT_MAX
        && children.iter().all(|child| child.path != key.publisher)
    {
        children.push(Child {
            path: key.publisher.clone(),
            cluster_id: key.cluster_id.clone(),
            first_seen: txn.now(),
            last_seen: txn.now(),
            ..Child::default()
        });
    }
    for mut child in children {
        let ids = &mut child.tainted_key_ids;
        if child.path == key.publisher && !ids.contains(&key.id) {
            if ids.len() >= Child::TAINTED_KEYS_MAX {
                ids.remove(0);
            }
            ids.push(key.id.clone());
            txn.put_child(&child);
        }
    }
    Ok(())
}

/// All records of one path have the same list.
pub(super) fn tainted_key_ids(txn: &Txn<'_>, path: &str) -> Result<Vec<String>, StoreError> {
    let child = txn.children()?.into_iter().find(|child| child.path == path);
    Ok(child.map(|child| child.tainted_key_ids).unwrap_or_default())
}

/// Removes keys from the bundle, which never loses its last JWT key, and returns what it removed.
fn remove_keys(
    txn: &mut Txn<'_>,
    mut keys: Vec<BundleAuthority>,
) -> Result<Vec<BundleAuthority>, StoreError> {
    let jwt = i32::from(AuthorityKind::Jwt);
    let own = txn.authorities(jwt)?;
    if !own
        .iter()
        .any(|own| own.status() != AuthorityStatus::Revoked)
    {
        let stored = txn.bundle_authorities()?;
        let count = |keys: &[BundleAuthority]| keys.iter().filter(|key| key.kind == jwt).count();
        if count(&keys) > 0 && count(&stored) == count(&keys) {
            // Keep the JWT key that expires last.
            keys.sort_by_key(|key| (key.kind == jwt, key.expires_at == 0, key.expires_at));
            keys.pop();
        }
    }
    if !keys.is_empty() {
        keys.iter().for_each(|key| txn.remove_bundle_authority(key));
        txn.bundle_changed()?;
    }
    Ok(keys.into_iter().map(named).collect())
}
