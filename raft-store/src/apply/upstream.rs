//! The upstream CA's trust bundle: this cluster takes it over, and replaces its own authorities
//! whose root is tainted there.
//!
//! New upstream authorities are taken over whatever the sequence number of their bundle is. Missing
//! ones are removed only if the bundle is not older than the last one: an upstream has several
//! nodes, and one may be behind.

use std::collections::BTreeSet;

use super::Ruling;
use super::bundle::{Presence, kind_of, presence};
use crate::command::{Outcome, Refusal, SetParentServers, SyncUpstream};
use crate::model::{
    Authority, AuthorityKind, AuthorityStatus, BundleAuthority, BundleBounds, UpstreamSeen,
};
use crate::store::StoreError;
use crate::view::Txn;

/// Seconds after which a lower sequence number is believed: the upstream's state may have been
/// created anew.
const NUMBERS_BELIEVED_AFTER: i64 = 60;

pub(super) fn sync(txn: &mut Txn<'_>, command: &SyncUpstream) -> Ruling {
    let reported = &command.authorities;
    let is_root = |a: &BundleAuthority| a.kind == i32::from(AuthorityKind::X509);
    let is_wrong = |a: &BundleAuthority| !a.upstream || kind_of(a).is_none();
    if reported.iter().any(is_wrong) || !reported.iter().any(is_root) {
        return Ok(Err(Refusal::Malformed));
    }
    if let Some(changes) = &command.key_changes
        && txn.cluster()?.map(|c| c.bundle_sequence) != Some(changes.bundle_sequence)
    {
        return Ok(Err(Refusal::Conflict));
    }
    let before = txn.cluster()?.and_then(|c| c.upstream);
    let before = before.unwrap_or_default();
    let is_older = command.sequence < before.sequence
        && txn.now().saturating_sub(before.seen_at) < NUMBERS_BELIEVED_AFTER;

    let mut changed = false;
    for authority in reported {
        changed |= take_over(txn, authority)?;
    }
    if command.sequence >= before.sequence {
        changed |= lift_taint(txn, command)?;
    }
    if !is_older && !command.keep_missing {
        changed |= drop_others(txn, command)?;
    }
    changed |= taint_by_root(txn)?;
    if command.drops_roots_in_use {
        changed |= retire_without_root(txn)?;
    }
    let mut stored = txn.bundle_authorities()?;
    stored.retain(|known| known.upstream);
    let bytes: usize = stored.iter().map(BundleAuthority::bytes).sum();
    let bounds = BundleBounds::TOPMOST;
    if stored.len() > bounds.count || bytes > bounds.bytes {
        return Ok(Err(Refusal::BundleFull));
    }
    if changed {
        txn.bundle_changed()?;
    }
    if !is_older {
        let seen = UpstreamSeen {
            sequence: command.sequence,
            seen_at: txn.now(),
        };
        txn.change_cluster(|cluster| cluster.upstream = Some(seen))?;
    }
    Ok(Ok(Outcome::default()))
}

pub(super) fn set_parent_servers(txn: &mut Txn<'_>, command: &SetParentServers) -> Ruling {
    if !command.is_within_limits() {
        return Ok(Err(Refusal::Malformed));
    }
    txn.change_cluster(|cluster| cluster.parent_servers.clone_from(&command.addresses))?;
    Ok(Ok(Outcome::default()))
}

/// Whether the bundle has this upstream root, and the root is not tainted.
pub(super) fn has_trusted_root(txn: &Txn<'_>, root: &str) -> Result<bool, StoreError> {
    let roots = txn.bundle_authorities_named(AuthorityKind::X509.into(), root)?;
    Ok(roots.iter().any(|root| root.upstream && !root.tainted))
}

/// Takes over one authority, or its taint, which only [`lift_taint`] undoes. Returns whether anything changed.
fn take_over(txn: &mut Txn<'_>, reported: &BundleAuthority) -> Result<bool, StoreError> {
    let own = txn.authority(reported.kind, &reported.id)?;
    let own = own.filter(|own| is_same(reported, own));
    if let Some(own) = own {
        // An authority that was revoked here is not brought back by the upstream.
        let in_doubt = reported.tainted && !own.upstream_tainted;
        if in_doubt && own.status() != AuthorityStatus::Revoked {
            mark_tainted(txn, own);
            return Ok(true);
        }
        return Ok(false);
    }
    let mut changed = false;
    for known in txn.bundle_authorities_named(reported.kind, &reported.id)? {
        if known.der != reported.der {
            continue;
        }
        let after = BundleAuthority {
            tainted: known.tainted || reported.tainted,
            compromised: known.compromised || reported.compromised,
            // What an administrator appended before belongs to the upstream now.
            upstream: known.upstream || known.publisher.is_empty(),
            ..known.clone()
        };
        if after != known {
            txn.put_bundle_authority(&after);
            changed = true;
        }
    }
    let Some(kind) = kind_of(reported) else {
        return Ok(changed);
    };
    match presence(txn, kind, reported)? {
        // Clients find keys by id: the existing key stays.
        Presence::Present | Presence::IdTaken => Ok(changed),
        Presence::Missing => {
            let sequence = txn.next_sequence()?;
            txn.put_bundle_authority(&BundleAuthority {
                sequence,
                publisher: String::new(),
                ..reported.clone()
            });
            Ok(true)
        }
    }
}

/// See [`SyncUpstream::signing_root`]. This cluster's authorities below the root keep their taint.
fn lift_taint(txn: &mut Txn<'_>, command: &SyncUpstream) -> Result<bool, StoreError> {
    let mut changed = false;
    for reported in &command.authorities {
        let signs = reported.kind() == AuthorityKind::X509 && reported.id == command.signing_root;
        if !signs || reported.tainted || command.signing_root.is_empty() {
            continue;
        }
        for mut known in txn.bundle_authorities_named(reported.kind, &reported.id)? {
            if known.der == reported.der && known.tainted && !known.compromised {
                known.tainted = false;
                txn.put_bundle_authority(&known);
                changed = true;
            }
        }
    }
    Ok(changed)
}

/// Removes authorities that the upstream no longer has; see [`SyncUpstream::drops_roots_in_use`].
fn drop_others(txn: &mut Txn<'_>, command: &SyncUpstream) -> Result<bool, StoreError> {
    let reported = identities(&command.authorities);
    let missing = command.key_changes.as_ref().map(|c| identities(&c.missing));
    let is_kept = |kind: AuthorityKind, id: &str, der: &[u8]| match &missing {
        Some(missing) if kind.signs_tokens() => !missing.contains(&(kind, id, der)),
        _ => reported.contains(&(kind, id, der)),
    };
    let in_use: BTreeSet<_> = txn
        .authorities(AuthorityKind::X509.into())?
        .into_iter()
        .filter(|own| own.expires_at > txn.settled().unix_seconds())
        .filter(|own| own.status() == AuthorityStatus::Active && !command.drops_roots_in_use)
        .map(|own| own.upstream_root)
        .collect();
    let mut changed = false;
    for mut known in txn.bundle_authorities()? {
        // A published key that is tainted here and missing upstream was revoked there.
        let is_revoked = known.is_published_key() && known.tainted;
        let is_theirs = known.upstream || is_revoked;
        if !is_theirs || is_kept(known.kind(), &known.id, &known.der) {
            continue;
        }
        if known.kind == i32::from(AuthorityKind::X509) && in_use.contains(&known.id) {
            if known.tainted {
                continue;
            }
            known.tainted = true;
            txn.put_bundle_authority(&known);
        } else {
            txn.remove_bundle_authority(&known);
        }
        changed = true;
    }
    // A key of this cluster that was tainted upstream and is missing there now was revoked
    // there.
    let [jwt, wit] = AuthorityKind::BUNDLE_KEYS.map(|kind| txn.authorities(kind.into()));
    for mut own in jwt?.into_iter().chain(wit?) {
        let gone = !is_kept(own.kind(), &own.id, &own.public_key);
        if gone && own.upstream_tainted && own.status() == AuthorityStatus::Old {
            own.set_status(AuthorityStatus::Revoked);
            txn.put_authority(&own);
            changed = true;
        }
    }
    Ok(changed)
}

fn identities(authorities: &[BundleAuthority]) -> BTreeSet<(AuthorityKind, &str, &[u8])> {
    authorities.iter().map(BundleAuthority::identity).collect()
}

/// Marks authorities whose upstream root is tainted or missing as tainted upstream.
fn taint_by_root(txn: &mut Txn<'_>) -> Result<bool, StoreError> {
    let kind = AuthorityKind::X509.into();
    let roots = txn.bundle_authorities()?;
    let trusted: BTreeSet<_> = roots
        .iter()
        .filter(|root| root.kind == kind && !root.tainted)
        .map(|root| root.id.as_str())
        .collect();
    let mut changed = false;
    for own in txn.authorities(kind)? {
        let of_upstream = own.has_upstream_root() && own.status() != AuthorityStatus::Revoked;
        if of_upstream && !own.upstream_tainted && !trusted.contains(own.upstream_root.as_str()) {
            mark_tainted(txn, own);
            changed = true;
        }
    }
    Ok(changed)
}

/// Stops signing with authorities whose root has left the bundle, because nobody would accept their SVIDs.
fn retire_without_root(txn: &mut Txn<'_>) -> Result<bool, StoreError> {
    let mut changed = false;
    for mut own in txn.authorities(AuthorityKind::X509.into())? {
        let has_signed = matches!(own.status(), AuthorityStatus::Active | AuthorityStatus::Old);
        if own.has_upstream_root()
            && has_signed
            && !own.has_lost_root
            && txn
                .bundle_authorities_named(own.kind, &own.upstream_root)?
                .is_empty()
        {
            own.set_status(AuthorityStatus::Old);
            own.has_lost_root = true;
            mark_tainted(txn, own);
            changed = true;
        }
    }
    Ok(changed)
}

/// An active authority keeps signing until another one takes over, and is tainted then.
fn mark_tainted(txn: &mut Txn<'_>, mut own: Authority) {
    own.upstream_tainted = true;
    if own.status() == AuthorityStatus::Old {
        own.tainted = true;
    }
    txn.put_authority(&own);
}

/// Whether the reported authority is `own`, an authority of this cluster.
fn is_same(reported: &BundleAuthority, own: &Authority) -> bool {
    let der = match own.kind() {
        AuthorityKind::X509 => &own.certificate,
        _ => &own.public_key,
    };
    *der == reported.der
}
