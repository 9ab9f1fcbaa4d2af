//! Authorities in the cluster's trust bundle whose keys it does not hold: administrators append
//! them, and downstream servers publish them.
//!
//! What downstream servers publish has limits of its own, so that a dishonest one leaves room for
//! the others and for administrators. Published keys can be tainted and revoked. The sequence
//! number of the bundle grows by one with each command that changes the bundle.

use super::{Ruling, child};
use crate::command::{AppendBundle, AuthorityName, Outcome, PruneBundle, Refusal};
use crate::model::{Authority, AuthorityKind, BundleAuthority, BundleBounds};
use crate::store::StoreError;
use crate::view::Txn;

/// Appends all or none. Authorities that the bundle already has stay as they are, tainted or not.
pub(super) fn append(txn: &mut Txn<'_>, command: &AppendBundle) -> Ruling {
    let mut stored = txn.bundle_authorities()?;
    let bounds = match txn.cluster()? {
        Some(cluster) => BundleBounds::of(cluster, stored.iter()),
        None => BundleBounds::TOPMOST,
    };
    // The upstream's bundle has limits of its own.
    stored.retain(|known| !known.upstream);
    let mut changed = false;
    for draft in &command.authorities {
        let Some(kind) = kind_of(draft) else {
            return Ok(Err(Refusal::Malformed));
        };
        match presence(txn, kind, draft)? {
            Presence::Present => {
                adopt(txn, draft)?;
                continue;
            }
            Presence::IdTaken => return Ok(Err(Refusal::AlreadyExists)),
            Presence::Missing => {}
        }
        if draft.is_published_key() {
            if child::tainted_key_ids(txn, &draft.publisher)?.contains(&draft.id) {
                return Ok(Err(Refusal::AlreadyTainted));
            }
            // A copy of this cluster's own key would stay in the bundle after that key's revocation.
            if txn.authority(draft.kind, &draft.id)?.is_some() {
                return Ok(Err(Refusal::AlreadyExists));
            }
        }
        if !draft.publisher.is_empty() {
            make_room(txn, bounds, &mut stored, draft);
            if !may_publish(bounds, &stored, draft) {
                return Ok(Err(Refusal::PublishedTooMuch));
            }
        }
        let bytes: usize = stored.iter().map(BundleAuthority::bytes).sum();
        let bytes = bytes.saturating_add(draft.bytes());
        if stored.len() >= bounds.count || bytes > bounds.bytes {
            return Ok(Err(Refusal::BundleFull));
        }
        let mut authority = BundleAuthority {
            sequence: txn.next_sequence()?,
            tainted: false,
            upstream: false,
            recorded_at: txn.now(),
            ..draft.clone()
        };
        if draft.publisher.is_empty() {
            authority.cluster_id.clear();
            authority.recorded_at = 0;
        }
        txn.put_bundle_authority(&authority);
        stored.push(authority);
        changed = true;
    }
    if changed {
        txn.bundle_changed()?;
    }
    Ok(Ok(Outcome::default()))
}

/// A publisher that was restored from a backup has a new cluster id: its keys are recorded under
/// that id from now on.
fn adopt(txn: &mut Txn<'_>, draft: &BundleAuthority) -> Result<(), StoreError> {
    for known in txn.bundle_authorities_named(draft.kind, &draft.id)? {
        let same = (&known.publisher, &known.der) == (&draft.publisher, &draft.der);
        if known.is_published_key() && same && known.cluster_id != draft.cluster_id {
            txn.put_bundle_authority(&BundleAuthority {
                cluster_id: draft.cluster_id.clone(),
                recorded_at: txn.now(),
                ..known
            });
        }
    }
    Ok(())
}

/// The kind of a well-formed draft.
pub(super) fn kind_of(draft: &BundleAuthority) -> Option<AuthorityKind> {
    let kind = match AuthorityKind::try_from(draft.kind) {
        Ok(kind @ (AuthorityKind::X509 | AuthorityKind::Jwt | AuthorityKind::Wit)) => kind,
        Ok(AuthorityKind::Unspecified | AuthorityKind::Wag | AuthorityKind::Access) | Err(_) => {
            return None;
        }
    };
    let named = !draft.id.is_empty() && draft.id.len() <= BundleAuthority::ID_BYTES_MAX;
    (named && !draft.der.is_empty()).then_some(kind)
}

/// Whether the limits on published authorities leave room for one more.
fn may_publish(bounds: BundleBounds, stored: &[BundleAuthority], draft: &BundleAuthority) -> bool {
    let published = || stored.iter().filter(|known| !known.publisher.is_empty());
    let by_one = published().filter(|known| known.publisher == draft.publisher);
    let bytes: usize = published().map(BundleAuthority::bytes).sum();
    by_one.count() < bounds.published_by_one
        && published().count() < bounds.published
        && bytes.saturating_add(draft.bytes()) <= bounds.published_bytes
}

/// If there is no room for one more, removes expired published keys before their usual time, the
/// publisher's own first: everything that they signed has expired too.
fn make_room(
    txn: &mut Txn<'_>,
    bounds: BundleBounds,
    stored: &mut Vec<BundleAuthority>,
    draft: &BundleAuthority,
) {
    let now = txn.now();
    while !may_publish(bounds, stored, draft) {
        let ended = stored.iter().enumerate().filter(|(_, known)| {
            !known.publisher.is_empty() && known.expires_at != 0 && known.expires_at <= now
        });
        let first = ended.min_by_key(|(_, known)| {
            let others = known.publisher != draft.publisher;
            (others, known.expires_at, known.sequence)
        });
        let Some(at) = first.map(|(at, _)| at) else {
            return;
        };
        txn.remove_bundle_authority(&stored.remove(at));
    }
}

/// Taints a key that this cluster does not hold. The key stays trusted; holders of its SVIDs are
/// told to replace them.
pub(super) fn taint(txn: &mut Txn<'_>, name: &AuthorityName) -> Ruling {
    let keys = keys_named(txn, name)?;
    if keys.is_empty() {
        return Ok(Err(Refusal::NotFound));
    }
    if keys.iter().all(|key| key.tainted) {
        return Ok(Err(Refusal::AlreadyTainted));
    }
    for mut key in keys {
        key.tainted = true;
        txn.put_bundle_authority(&key);
        child::record_taint(txn, &key)?;
    }
    txn.bundle_changed()?;
    Ok(Ok(Outcome::default()))
}

/// Removes a tainted key that this cluster does not hold from the bundle.
pub(super) fn revoke(txn: &mut Txn<'_>, name: &AuthorityName) -> Ruling {
    let keys = keys_named(txn, name)?;
    if keys.is_empty() {
        return Ok(Err(Refusal::NotFound));
    }
    if keys.iter().any(|key| !key.tainted) {
        return Ok(Err(Refusal::NotTainted));
    }
    for key in keys {
        txn.remove_bundle_authority(&key);
    }
    txn.bundle_changed()?;
    Ok(Ok(Outcome::default()))
}

/// All records of a JWT key, which has one for each expiry that was reported, or of an upstream
/// root. Roots that administrators appended are not included.
fn keys_named(txn: &Txn<'_>, name: &AuthorityName) -> Result<Vec<BundleAuthority>, StoreError> {
    let mut named = txn.bundle_authorities_named(name.kind, &name.id)?;
    named.retain(|known| known.kind().signs_tokens() || known.upstream);
    Ok(named)
}

pub(super) enum Presence {
    /// The bundle has it.
    Present,
    /// Another key has this id, and clients find keys by id.
    IdTaken,
    Missing,
}

pub(super) fn presence(
    txn: &Txn<'_>,
    kind: AuthorityKind,
    draft: &BundleAuthority,
) -> Result<Presence, StoreError> {
    let foreign = txn.bundle_authorities_named(draft.kind, &draft.id)?;
    let own = txn.authority(draft.kind, &draft.id)?;
    if kind == AuthorityKind::X509 {
        // One key may have several certificates.
        let there = foreign.iter().any(|known| known.der == draft.der)
            || own.is_some_and(|known| known.certificate == draft.der);
        return Ok(if there {
            Presence::Present
        } else {
            Presence::Missing
        });
    }
    let mut named = foreign
        .iter()
        .map(|known| (&known.der, known.expires_at, known.tainted))
        .chain(
            own.iter()
                .map(|known| (&known.public_key, known.expires_at, known.tainted)),
        )
        .peekable();
    if named.peek().is_none() {
        return Ok(Presence::Missing);
    }
    let mut there = false;
    for (der, expires_at, tainted) in named {
        if *der != draft.der {
            return Ok(Presence::IdTaken);
        }
        // The same key with another expiry gets another record, unless it is tainted: that would
        // undo the taint.
        there |= tainted || expires_at == draft.expires_at;
    }
    Ok(if there {
        Presence::Present
    } else {
        Presence::Missing
    })
}

/// Removes authorities that expired at least a day ago, unless the bundle would be left without a
/// root, or would lose its last JWT key.
pub(super) fn prune(txn: &mut Txn<'_>, command: &PruneBundle) -> Ruling {
    let before = command.expires_before.min(
        txn.settled()
            .unix_seconds()
            .saturating_sub(BundleAuthority::KEPT_AFTER_END),
    );
    let (ended, kept): (Vec<_>, Vec<_>) = txn
        .bundle_authorities()?
        .into_iter()
        // 0 means that the expiry is unknown: such authorities stay.
        .partition(|authority| authority.expires_at != 0 && authority.expires_at <= before);
    if ended.is_empty() {
        return Ok(Ok(Outcome::default()));
    }
    for kind in [AuthorityKind::X509, AuthorityKind::Jwt].map(i32::from) {
        let shrinks = ended.iter().any(|authority| authority.kind == kind);
        let stays = kept.iter().any(|authority| authority.kind == kind)
            || txn.authorities(kind)?.iter().any(Authority::is_in_bundle);
        if shrinks && !stays {
            return Ok(Err(Refusal::LastAuthority));
        }
    }
    let mut outcome = Outcome::default();
    for authority in ended {
        txn.remove_bundle_authority(&authority);
        outcome.pruned.push(named(authority));
    }
    txn.bundle_changed()?;
    Ok(Ok(outcome))
}

/// What an outcome reports about an authority that left the bundle.
pub(super) fn named(mut authority: BundleAuthority) -> BundleAuthority {
    authority.der.clear();
    authority.publisher.clear();
    // Records from before the limit on ids may have longer ones.
    shorten(&mut authority.id, BundleAuthority::ID_BYTES_MAX);
    authority
}

fn shorten(text: &mut String, bytes_max: usize) {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
}
