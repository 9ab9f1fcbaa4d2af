//! `authority_scope`: whether all nodes share the keys of authorities or each node has its own, and
//! the transition between the two.
//!
//! A new scope applies to new authorities. Authorities of the old scope keep signing and are
//! rotated, until those of the new scope have taken over and a leader retires the old ones. So no
//! node is ever without an authority, however long the transition takes.

use super::Ruling;
use crate::command::{Outcome, Refusal, RetireAuthorities, SetAuthorityScope};
use crate::feed::ChangeKind;
use crate::model::{Authority, AuthorityKind, AuthorityScope, AuthorityStatus, KeyIntent};
use crate::store::StoreError;
use crate::view::Txn;

/// Setting the current scope again changes nothing.
pub(super) fn set(txn: &mut Txn<'_>, command: SetAuthorityScope) -> Ruling {
    let scope = command.scope();
    if scope == AuthorityScope::Unspecified {
        return Ok(Err(Refusal::Malformed));
    }
    let Some(mut cluster) = txn.cluster()?.cloned() else {
        return Ok(Err(Refusal::Malformed));
    };
    if scope == AuthorityScope::Copied && !cluster.is_upgraded() {
        return Ok(Err(Refusal::Malformed));
    }
    if cluster.authority_scope() == scope {
        return Ok(Ok(Outcome::default()));
    }
    cluster.set_authority_scope(scope);
    txn.put_cluster(&cluster);
    txn.changed(ChangeKind::AuthorityScopeSet);
    Ok(Ok(Outcome::default()))
}

/// Whether an authority may be created, or start to sign, in a slot. An authority outside the scope
/// may only succeed an active one of the same slot. There is one exception: a node that was
/// unavailable and has no authority may create its own, while other nodes still sign with their own
/// and no shared authority is active.
pub(super) fn accepts_authority(txn: &Txn<'_>, slot: &str) -> Result<bool, StoreError> {
    let scope = current_scope(txn)?;
    if scope == AuthorityScope::Unspecified || !is_outside(scope, KeyIntent::is_of_one_node(slot)) {
        return Ok(true);
    }
    let kind = |slot: &str| slot.split('/').next().map(str::to_owned);
    let mut signing = Vec::new();
    for of in AuthorityKind::ALL {
        signing.extend(txn.authorities(of.into())?);
    }
    signing.retain(|a| a.status() == AuthorityStatus::Active && kind(&a.slot) == kind(slot));
    let own = |a: &Authority| KeyIntent::is_of_one_node(&a.slot);
    let follows = signing.iter().any(|a| a.slot == slot);
    let none_shared = !signing.is_empty() && signing.iter().all(own);
    Ok(follows || (scope != AuthorityScope::PerNode && none_shared))
}

/// Stops signing with authorities outside the scope. Prepared ones leave the bundle, and open key
/// intents of their slots are closed. Refused while no authority of the scope is active: a leader's
/// late step must not undo a change back.
pub(super) fn retire(txn: &mut Txn<'_>, command: &RetireAuthorities) -> Ruling {
    let scope = current_scope(txn)?;
    if scope == AuthorityScope::Unspecified {
        return Ok(Err(Refusal::Conflict));
    }
    let outside = |a: &Authority| is_outside(scope, a.node_id != 0);
    let (outer, inner): (Vec<_>, Vec<_>) = txn
        .authorities(command.kind)?
        .into_iter()
        .partition(outside);
    let signs = |a: &Authority| a.status() == AuthorityStatus::Active && !a.tainted;
    if !inner.iter().any(signs) || inner.iter().any(|a| command.ids.contains(&a.id)) {
        return Ok(Err(Refusal::Conflict));
    }
    let mut left_bundle = false;
    for mut authority in outer {
        if !command.ids.contains(&authority.id) {
            continue;
        }
        match authority.status() {
            AuthorityStatus::Active => authority.set_status(AuthorityStatus::Old),
            AuthorityStatus::Prepared => {
                authority.give_up();
                left_bundle = true;
            }
            _ => continue,
        }
        if let Some(open) = txn.intent(&authority.slot)?.filter(|i| i.node_id != 0) {
            txn.put_intent(&KeyIntent { node_id: 0, ..open });
        }
        txn.put_authority(&authority);
    }
    if left_bundle {
        txn.bundle_changed()?;
    }
    Ok(Ok(Outcome::default()))
}

fn current_scope(txn: &Txn<'_>) -> Result<AuthorityScope, StoreError> {
    Ok(txn
        .cluster()?
        .map_or(AuthorityScope::Unspecified, |c| c.authority_scope()))
}

fn is_outside(scope: AuthorityScope, of_one_node: bool) -> bool {
    of_one_node != (scope == AuthorityScope::PerNode)
}
