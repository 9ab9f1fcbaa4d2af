//! Authorities and the creation of their keys.
//!
//! A key is created in four steps: announce the intent, generate the key, prove it, record the
//! authority. Each step is a compare-and-set on (slot, epoch): a late step of a deposed leader or a
//! restarted node is refused, and after a crash the log still names the key.

use super::{Ruling, bundle, issuance, scope, upstream};
use crate::command::{
    AbandonKey, AdoptKeys, AuthorityName, BeginKey, ConfirmHsmBackup, InheritAuthority,
    MarkCompromised, Outcome, ProveAuthority, PruneAuthorities, RecordAuthority, Refusal,
};
use crate::feed::ChangeKind;
use crate::model::{
    Authority, AuthorityKind, AuthorityStatus, BundleAuthority, Goal, IssuanceMode, KeyIntent,
};
use crate::store::StoreError;
use crate::view::Txn;

pub(super) fn begin_key(txn: &mut Txn<'_>, command: &BeginKey) -> Ruling {
    let seen = txn.intent(&command.slot)?.unwrap_or_default();
    if seen.node_id != 0 || seen.request.is_some() || command.epoch != seen.epoch + 1 {
        return Ok(Err(Refusal::Conflict));
    }
    if command.node_id == 0 || command.key_id.len() != 16 {
        return Ok(Err(Refusal::Malformed));
    }
    if !scope::accepts_authority(txn, &command.slot)? {
        return Ok(Err(Refusal::Conflict));
    }
    txn.put_intent(&KeyIntent {
        slot: command.slot.clone(),
        epoch: command.epoch,
        node_id: command.node_id,
        key_id: command.key_id.clone(),
        key_label: command.key_label.clone(),
        recorded_at: txn.now(),
        request: None,
    });
    Ok(Ok(Outcome::default()))
}

/// The slot keeps its epoch, so the name of the abandoned key is never used again.
pub(super) fn abandon_key(txn: &mut Txn<'_>, command: &AbandonKey) -> Ruling {
    match txn.intent(&command.slot)? {
        Some(intent) if intent.epoch == command.epoch && intent.node_id != 0 => {
            txn.put_intent(&KeyIntent {
                node_id: 0,
                ..intent
            });
            Ok(Ok(Outcome::default()))
        }
        _ => Ok(Err(Refusal::Conflict)),
    }
}

/// Publishes the authority in the trust bundle and closes the intent. An authority that was
/// prepared for the same slot and never signed is revoked and leaves the bundle.
pub(super) fn record(txn: &mut Txn<'_>, command: &RecordAuthority) -> Ruling {
    let Some(draft) = &command.authority else {
        return Ok(Err(Refusal::Malformed));
    };
    let Some(intent) = txn.intent(&draft.slot)? else {
        return Ok(Err(Refusal::Conflict));
    };
    if intent.node_id == 0 || intent.epoch != draft.epoch || intent.key_id != draft.key_id {
        return Ok(Err(Refusal::Conflict));
    }
    prepare(txn, draft, intent)
}

/// Records the prepared authority of a slot, and `intent` as closed.
pub(super) fn prepare(txn: &mut Txn<'_>, draft: &Authority, intent: KeyIntent) -> Ruling {
    if !scope::accepts_authority(txn, &draft.slot)? {
        return Ok(Err(Refusal::Conflict));
    }
    let known_kind = AuthorityKind::ALL.contains(&draft.kind());
    if !known_kind || draft.id.is_empty() || draft.public_key.is_empty() {
        return Ok(Err(Refusal::Malformed));
    }
    if txn.authority(draft.kind, &draft.id)?.is_some() {
        return Ok(Err(Refusal::AlreadyExists));
    }
    if draft.has_upstream_root() && !upstream::has_trusted_root(txn, &draft.upstream_root)? {
        return Ok(Err(Refusal::Conflict));
    }
    for mut earlier in txn.authorities(draft.kind)? {
        if earlier.slot == draft.slot && earlier.status() == AuthorityStatus::Prepared {
            if earlier.expires_at <= txn.now() && earlier.expires_at > txn.settled().unix_seconds()
            {
                // It has expired only by a jump of the date, so `reinstate` may need it.
                earlier.set_status(AuthorityStatus::Old);
                earlier.activated_at = Some(txn.now());
            } else {
                earlier.give_up();
            }
            txn.put_authority(&earlier);
        }
    }
    let mut authority = draft.clone();
    authority.sequence = txn.next_sequence()?;
    authority.set_status(AuthorityStatus::Prepared);
    // The node that generated the key has signed with it, but has no intermediate certificate from
    // it yet.
    authority.proved_by = if intent.node_id == 0 || needs_intermediates(txn, authority.kind)? {
        Vec::new()
    } else {
        vec![intent.node_id]
    };
    txn.put_authority(&authority);
    txn.put_intent(&KeyIntent {
        node_id: 0,
        ..intent
    });
    if authority.is_in_bundle() {
        txn.bundle_changed()?;
    }
    Ok(Ok(Outcome::default()))
}

/// Whether a node proves an authority of this kind with an intermediate certificate.
fn needs_intermediates(txn: &Txn<'_>, kind: i32) -> Result<bool, StoreError> {
    let signs_certificates = kind == i32::from(AuthorityKind::X509);
    Ok(signs_certificates && issuance::mode(txn)? == IssuanceMode::Intermediate)
}

/// A proof that was sent before the issuance mode changed does not count.
pub(super) fn prove(txn: &mut Txn<'_>, command: &ProveAuthority) -> Ruling {
    let Some(name) = &command.authority else {
        return Ok(Err(Refusal::Malformed));
    };
    let Some(mut authority) = txn.authority(name.kind, &name.id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if needs_intermediates(txn, name.kind)? && !command.with_intermediate {
        return Ok(Err(Refusal::Conflict));
    }
    if let Err(at) = authority.proved_by.binary_search(&command.node_id) {
        authority.proved_by.insert(at, command.node_id);
        txn.put_authority(&authority);
    }
    Ok(Ok(Outcome::default()))
}

/// Starts signing with a prepared authority. The active authority of the same slot becomes old and
/// stays in the bundle. A slot returns to an earlier epoch only by [`reinstate`]: a deposed leader's
/// late step must not undo a rotation.
pub(super) fn activate(txn: &mut Txn<'_>, command: &AuthorityName) -> Ruling {
    let Some(mut authority) = txn.authority(command.kind, &command.id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if authority.status() == AuthorityStatus::Old {
        return reinstate(txn, &authority);
    }
    if authority.status() != AuthorityStatus::Prepared
        || !scope::accepts_authority(txn, &authority.slot)?
    {
        return Ok(Err(Refusal::Conflict));
    }
    // The issuance mode may have changed since the proofs were checked.
    if needs_intermediates(txn, authority.kind)? && authority.proved_by.is_empty() {
        return Ok(Err(Refusal::Conflict));
    }
    let mut signing = txn.authorities(command.kind)?;
    signing
        .retain(|other| other.slot == authority.slot && other.status() == AuthorityStatus::Active);
    let is_unwanted = authority.goal() != Goal::Keep;
    let in_doubt = authority.tainted || authority.upstream_tainted || is_unwanted;
    if in_doubt || signing.iter().any(|other| other.epoch > authority.epoch) {
        return Ok(Err(Refusal::Conflict));
    }
    for mut other in signing {
        other.set_status(AuthorityStatus::Old);
        other.tainted |= other.upstream_tainted;
        txn.put_authority(&other);
    }
    authority.set_status(AuthorityStatus::Active);
    authority.activated_at = txn.time().origin_ms().map(|_| txn.now());
    txn.put_authority(&authority);
    txn.changed(ChangeKind::BundleChanged);
    Ok(Ok(Outcome::default()))
}

/// Undoes the rotations that happened at a wrong date. Nothing is revoked, because this date may be
/// wrong too.
fn reinstate(txn: &mut Txn<'_>, displaced: &Authority) -> Ruling {
    let mut of_slot = txn.authorities(displaced.kind)?;
    of_slot.retain(|other| other.slot == displaced.slot);
    if Authority::displaced(of_slot.iter(), txn.time()) != Some(displaced) {
        return Ok(Err(Refusal::Conflict));
    }
    for before in of_slot {
        let mut authority = before.clone();
        if authority.id == displaced.id {
            authority.set_status(AuthorityStatus::Active);
        } else if authority.status() == AuthorityStatus::Active {
            authority.set_status(AuthorityStatus::Old);
            authority.tainted |= authority.upstream_tainted;
        }
        // A successor from before the jump, such as the spare of an offline CA, waits again.
        if authority.epoch > displaced.epoch && authority.may_sign_again(txn.now()) {
            authority.set_status(AuthorityStatus::Prepared);
            authority.activated_at = None;
        }
        if authority != before {
            txn.put_authority(&authority);
        }
    }
    txn.changed(ChangeKind::BundleChanged);
    Ok(Ok(Outcome::default()))
}

/// Changes no status: an active authority has to sign until verifiers know its successor. Idempotent.
pub(super) fn mark_compromised(txn: &mut Txn<'_>, command: &MarkCompromised) -> Ruling {
    for name in &command.authorities {
        if let Some(mut authority) = txn.authority(name.kind, &name.id)?
            && !authority.compromised
        {
            authority.compromised = true;
            txn.put_authority(&authority);
        }
    }
    Ok(Ok(Outcome::default()))
}

pub(super) fn waive_downstream(txn: &mut Txn<'_>, command: &AuthorityName) -> Ruling {
    let Some(mut authority) = txn.authority(command.kind, &command.id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    authority.downstream_waived = true;
    txn.put_authority(&authority);
    Ok(Ok(Outcome::default()))
}

/// The authority stays trusted; holders of its SVIDs are told to replace them.
pub(super) fn taint(txn: &mut Txn<'_>, command: &AuthorityName) -> Ruling {
    let Some(mut authority) = txn.authority(command.kind, &command.id)? else {
        return bundle::taint(txn, command);
    };
    match authority.status() {
        AuthorityStatus::Old if authority.tainted => return Ok(Err(Refusal::AlreadyTainted)),
        AuthorityStatus::Old => {}
        AuthorityStatus::Revoked => return bundle::taint(txn, command),
        _ => return Ok(Err(Refusal::AuthorityInUse)),
    }
    authority.tainted = true;
    txn.put_authority(&authority);
    txn.bundle_changed()?;
    Ok(Ok(Outcome::default()))
}

/// Only a tainted authority can be revoked: the holders of its SVIDs must have been told to replace
/// them.
pub(super) fn revoke(txn: &mut Txn<'_>, command: &AuthorityName) -> Ruling {
    let Some(mut authority) = txn.authority(command.kind, &command.id)? else {
        return bundle::revoke(txn, command);
    };
    match authority.status() {
        AuthorityStatus::Old if !authority.tainted => return Ok(Err(Refusal::NotTainted)),
        AuthorityStatus::Old => {}
        AuthorityStatus::Revoked => return bundle::revoke(txn, command),
        _ => return Ok(Err(Refusal::AuthorityInUse)),
    }
    authority.set_status(AuthorityStatus::Revoked);
    txn.put_authority(&authority);
    txn.bundle_changed()?;
    Ok(Ok(Outcome::default()))
}

/// Makes a vacant authority the first one of a member.
pub(super) fn inherit(txn: &mut Txn<'_>, command: &InheritAuthority) -> Ruling {
    let InheritAuthority {
        authority: name,
        node_id,
        slot,
    } = command;
    let Some(authority) = txn.authority(name.kind, &name.id)? else {
        return Ok(Err(Refusal::NotFound));
    };
    if !authority.can_be_inherited()
        || txn.member(*node_id)?.is_none()
        || txn.intent(slot)?.is_some()
        || !scope::accepts_authority(txn, slot)?
        || txn
            .authorities(name.kind)?
            .iter()
            .any(|other| other.node_id == *node_id)
    {
        return Ok(Err(Refusal::Conflict));
    }
    txn.put_authority(&Authority {
        status: AuthorityStatus::Active.into(),
        vacant: false,
        node_id: *node_id,
        slot: slot.clone(),
        epoch: 0,
        proved_by: Vec::new(),
        ..authority
    });
    txn.changed(ChangeKind::BundleChanged);
    Ok(Ok(Outcome::default()))
}

/// Retires the authorities of nodes that are no longer members. An active one becomes old, so that
/// it can be tainted and revoked. A prepared one has signed nothing and leaves the bundle.
pub(crate) fn retire_of_removed(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let mut left_bundle = false;
    for kind in AuthorityKind::ALL {
        for mut authority in txn.authorities(kind.into())? {
            if authority.node_id == 0 || txn.member(authority.node_id)?.is_some() {
                continue;
            }
            match authority.status() {
                AuthorityStatus::Active => {
                    authority.set_status(AuthorityStatus::Old);
                    authority.tainted |= authority.upstream_tainted;
                }
                AuthorityStatus::Prepared => {
                    left_bundle |= authority.is_in_bundle();
                    authority.set_status(AuthorityStatus::Revoked);
                }
                _ => continue,
            }
            txn.put_authority(&authority);
            // Otherwise a late step of the node could still record a successor.
            if let Some(open) = txn.intent(&authority.slot)?.filter(|i| i.node_id != 0) {
                txn.put_intent(&KeyIntent { node_id: 0, ..open });
            }
        }
    }
    if left_bundle {
        txn.bundle_changed()?;
    }
    Ok(())
}

/// Forgets authorities that [can be pruned](Authority::can_be_pruned):
/// nothing that they signed is valid any more. Refused as a whole if the trust bundle would be left
/// without a root, or would lose its last JWT key.
pub(super) fn prune(txn: &mut Txn<'_>, command: &PruneAuthorities) -> Ruling {
    let mut ended = Vec::new();
    for kind in AuthorityKind::ALL.map(i32::from) {
        let named = |id: &str| {
            let mut names = command.authorities.iter();
            names.any(|name| name.kind == kind && name.id == id)
        };
        let (going, kept): (Vec<_>, Vec<_>) = txn
            .authorities(kind)?
            .into_iter()
            .partition(|authority| authority.can_be_pruned(txn.time()) && named(&authority.id));
        let shrinks = going.iter().any(Authority::is_in_bundle);
        let stays = kept.iter().any(Authority::is_in_bundle)
            || txn
                .bundle_authorities()?
                .iter()
                .any(|authority| authority.kind == kind);
        if shrinks && !stays {
            return Ok(Err(Refusal::LastAuthority));
        }
        ended.extend(going);
    }
    let mut outcome = Outcome::default();
    for authority in ended {
        txn.remove_authority(&authority);
        outcome.removed += 1;
        if authority.is_in_bundle() {
            outcome.pruned.push(BundleAuthority {
                kind: authority.kind,
                id: authority.id,
                sequence: authority.sequence,
                expires_at: authority.expires_at,
                tainted: authority.tainted,
                ..BundleAuthority::default()
            });
        }
    }
    if !outcome.pruned.is_empty() {
        txn.bundle_changed()?;
    }
    Ok(Ok(outcome))
}

/// A lower sequence than before counts too, so that an administrator can correct a mistake.
pub(super) fn confirm_hsm_backup(txn: &mut Txn<'_>, command: ConfirmHsmBackup) -> Ruling {
    txn.change_cluster(|cluster| cluster.hsm_backup_up_to = Some(command.up_to))?;
    Ok(Ok(Outcome::default()))
}

/// Marks the keys of past epochs as this cluster's. Idempotent.
pub(super) fn adopt_keys(txn: &mut Txn<'_>, command: &AdoptKeys) -> Ruling {
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(Err(Refusal::Malformed));
    };
    for id in &command.cluster_ids {
        match cluster.past_epochs.iter_mut().find(|e| e.cluster_id == *id) {
            Some(epoch) => epoch.keys_adopted = true,
            None => return Ok(Err(Refusal::NotFound)),
        }
    }
    txn.put_cluster(&cluster);
    Ok(Ok(Outcome::default()))
}
