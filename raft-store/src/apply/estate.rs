//! What a parent and its downstream clusters learn from each other: bundles, limits and health.

use super::{Ruling, federation};
use crate::command::{Outcome, Refusal, SetDepartmentBundle, SyncEstate};
use crate::model::{ChildHealth, Estate};
use crate::view::Txn;

/// An isolated department sets the bundle of its own trust domain, and of no other.
pub(super) fn set_bundle(txn: &mut Txn<'_>, command: &SetDepartmentBundle) -> Ruling {
    let entry = txn.entry(&command.entry_id)?.filter(|e| e.downstream);
    let mut departments = txn.departments()?.into_iter();
    let found = entry.and_then(|entry| departments.find(|d| d.has_server(&entry.spiffe_path)));
    let Some(department) = found.filter(|d| d.is_isolated()) else {
        return Ok(Err(Refusal::NotFound));
    };
    // A suspended department may be in the hands of an attacker, so it cannot add keys.
    if department.trust_domain != command.bundle.trust_domain || department.suspended {
        return Ok(Err(Refusal::Conflict));
    }
    federation::set_bundle(txn, &command.bundle)?;
    Ok(Ok(Outcome::default()))
}

/// Takes over what the parent sent. Bundles that it no longer sends are removed, even if entries
/// federate with them.
pub(super) fn sync(txn: &mut Txn<'_>, command: &SyncEstate) -> Ruling {
    if command.trust_domains.len() > Estate::RECEIVED_MAX {
        return Ok(Err(Refusal::Malformed));
    }
    let before = txn.estate()?;
    let mut received = Vec::new();
    for name in &command.trust_domains {
        if federation::is_foreign(txn, name)? && !before.isolated.contains(name) {
            received.push(name.clone());
        }
    }
    let dropped = before.received.iter().filter(|n| !received.contains(n));
    let withdrawn = command.withdrawn.iter().filter(|n| received.contains(n));
    for name in dropped.chain(withdrawn) {
        if txn.federated_bundle(name)?.is_some() {
            txn.remove_federated_bundle(name);
        }
    }
    for bundle in &command.bundles {
        if received.contains(&bundle.trust_domain) {
            federation::set_bundle(txn, bundle)?;
        }
    }
    txn.put_estate(&Estate {
        department: command.department.clone(),
        revision: (before.revision).wrapping_add((received != before.received).into()),
        received,
        isolated: before.isolated,
    });
    Ok(Ok(Outcome::default()))
}

/// The report is removed with the cluster's record.
pub(super) fn note_health(txn: &mut Txn<'_>, health: &ChildHealth) -> Ruling {
    if txn.child(&health.path, &health.cluster_id)?.is_none() {
        return Ok(Err(Refusal::NotFound));
    }
    txn.put_child_health(&ChildHealth {
        received_at: txn.now(),
        ..health.clone()
    });
    Ok(Ok(Outcome::default()))
}
