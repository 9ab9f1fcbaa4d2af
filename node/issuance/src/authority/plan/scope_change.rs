//! Changes between shared authorities and authorities of each node.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityScope, AuthorityStatus};

use super::provers::nodes;
use super::thresholds::{is_current, provers_seen_within};
use super::{PlanInput, Provers, Step};

/// What a change of scope still waits for, for one kind of authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Left {
    /// The shared key has not been created.
    Key,
    /// These members have not signed with the shared key.
    Proofs(BTreeSet<u64>),
    /// These members have no active authority of their own.
    Own(BTreeSet<u64>),
    /// Verifiers have to receive the new authority.
    Learning,
    /// Number of authorities of the other scope that are still active or prepared.
    Retiring(usize),
}

/// What is left until only authorities of the scope sign; `None` if the change is complete.
pub fn left(
    authorities: &[impl Borrow<Authority>],
    kind: AuthorityKind,
    scope: AuthorityScope,
    members: &Provers,
    now: i64,
) -> Option<Left> {
    if scope == AuthorityScope::Unspecified {
        return None;
    }
    let of_kind: Vec<&Authority> = authorities
        .iter()
        .map(Borrow::borrow)
        .filter(|a| a.kind() == kind)
        .collect();
    let others = outside(&of_kind, scope).count();
    if others == 0 {
        return None;
    }
    let signs =
        |a: &&&Authority| a.status() == AuthorityStatus::Active && !a.tainted && is_current(a, now);
    if scope == AuthorityScope::PerNode {
        let without: BTreeSet<u64> = members
            .seen_within(provers_seen_within(None))
            .filter(|id| !of_kind.iter().any(|a| a.node_id == *id && signs(&a)))
            .collect();
        if !without.is_empty() {
            let has_prepared = |id: &u64| {
                let mut own = of_kind.iter().filter(|a| a.node_id == *id);
                own.any(|a| a.status() == AuthorityStatus::Prepared && is_current(a, now))
            };
            return Some(match without.iter().all(has_prepared) {
                true => Left::Learning,
                false => Left::Own(without),
            });
        }
        // The node has just started and has not seen any member.
        return Some(Left::Retiring(others));
    }
    let mut shared = of_kind.iter().filter(|a| !a.is_outside(scope));
    if shared.clone().any(|a| signs(&a)) {
        return Some(Left::Retiring(others));
    }
    let next = shared
        .find(|a| a.status() == AuthorityStatus::Prepared && !a.tainted && is_current(a, now));
    let Some(next) = next else {
        return Some(Left::Key);
    };
    let unproved = members.missing(next, provers_seen_within(None));
    if unproved.is_empty() {
        Some(Left::Learning)
    } else {
        Some(Left::Proofs(unproved))
    }
}

impl Left {
    /// A sentence for operators.
    pub fn sentence(&self, kind: AuthorityKind) -> String {
        let kind = kind.title();
        let what = match self {
            Self::Key => {
                "the key that nodes will share is not made yet: the leader makes it".to_owned()
            }
            Self::Proofs(ids) => {
                let rest = "not signed with the key that nodes will share";
                nodes(ids, &format!("has {rest}"), &format!("have {rest}"))
            }
            Self::Own(ids) => nodes(
                ids,
                "has no authority of its own that signs",
                "have no authorities of their own that sign",
            ),
            Self::Learning => "verifiers have yet to learn of the new authority".to_owned(),
            Self::Retiring(1) => {
                "one authority of the other scope is about to sign no more".to_owned()
            }
            Self::Retiring(count) => {
                format!("{count} authorities of the other scope are about to sign no more")
            }
        };
        format!("{kind}: {what}")
    }
}

/// Authorities of the other scope that are active or prepared.
fn outside<'a>(
    authorities: &'a [&'a Authority],
    scope: AuthorityScope,
) -> impl Iterator<Item = &'a &'a Authority> {
    authorities.iter().filter(move |a| {
        let outside = a.is_outside(scope);
        let status = a.status();
        outside && matches!(status, AuthorityStatus::Active | AuthorityStatus::Prepared)
    })
}

/// Completes a change of scope when no recently seen member needs the old authorities.
pub(super) fn retire(input: &PlanInput, kind: AuthorityKind) -> Option<Step> {
    if !input.leader || input.up_for < super::SETTLED_AFTER {
        return None;
    }
    let authorities: Vec<&Authority> = input.authorities.iter().collect();
    match left(&authorities, kind, input.scope, &input.members, input.now)? {
        Left::Retiring(_) => {}
        _ => return None,
    }
    let of_kind: Vec<&Authority> = authorities
        .into_iter()
        .filter(|a| a.kind() == kind)
        .collect();
    let ids = outside(&of_kind, input.scope)
        .map(|a| a.id.clone())
        .collect();
    Some(Step::Retire { kind, ids })
}
