//! Selects what a restore applies: the net result of the verified changes of each object.

use std::collections::{BTreeMap, BTreeSet};

use chancery_audit_log::{Timestamp, fingerprint};
use chancery_raft_store::apply::{Bound, Object, Withdrawal};
use chancery_raft_store::model::BundleAuthority;

use super::{ChangeEvent, LaterChange, Trust};

/// The changes that the operator wants undone. All given conditions must hold; without any, nothing is undone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mistake {
    /// The earliest time.
    pub from: Option<Timestamp>,
    /// The latest time.
    pub until: Option<Timestamp>,
    /// Who made them.
    pub actor: Option<String>,
}

impl Mistake {
    /// No period brings a revoked key back, because hosts no longer trust it. Nor does it undo that a cluster has reported.
    fn covers(&self, event: &ChangeEvent) -> bool {
        *self != Self::default()
            && !matches!(
                event.object.as_str(),
                "authority" | "bundle_authority" | "downstream_cluster"
            )
            && self.from.is_none_or(|from| from <= event.time())
            && self.until.is_none_or(|until| event.time() <= until)
            && self
                .actor
                .as_ref()
                .is_none_or(|actor| *actor == event.actor)
    }
}

/// Sets the withdrawal of each change.
pub(super) fn select(
    changes: &mut [LaterChange],
    trust_domain: &str,
    bundle: &[BundleAuthority],
    mistake: &Mistake,
) {
    // One key can have several records, for example after its certificate was renewed.
    let mut trusted = BTreeSet::from_iter(
        bundle
            .iter()
            .map(|key| (key.id.clone(), fingerprint(&key.der), key.expires_at)),
    );
    let mut deleted_departments = BTreeSet::new();
    // For each object, the positions of the changes that limit it.
    let mut limits = BTreeMap::<String, Vec<usize>>::new();
    for position in 0..changes.len() {
        let (event, trust) = (changes[position].event(), changes[position].trust);
        changes[position].is_mistake = mistake.covers(&event);
        if trust == Trust::None || changes[position].is_mistake {
            continue;
        }
        match event.object.as_str() {
            "bundle_authority" if event.after.is_null() => {
                trusted.remove(&event.bundle_record());
            }
            "bundle_authority" => {
                trusted.insert(event.bundle_record());
            }
            // It is another department with the same name.
            "department" if deleted_departments.contains(&event.name) => continue,
            "department" if event.after.is_null() => {
                deleted_departments.insert(event.name.clone());
            }
            _ => {}
        }
        let withdrawal = event.withdrawal(trust_domain);
        if withdrawal.as_ref().is_some_and(Withdrawal::is_lift) && trust != Trust::Lifts {
            changes[position].trust = Trust::None;
            continue;
        }
        let is_limit = matches!(
            withdrawal,
            None | Some(Withdrawal::Delete(_) | Withdrawal::Narrow(_))
        );
        if let Some(object) = event.granting_object().filter(|_| is_limit) {
            let earlier = limits.entry(format!("{object:?}")).or_default();
            if trust == Trust::Lifts && !event.after.is_null() {
                for given_back in earlier.drain(..) {
                    changes[given_back].withdrawal = None;
                }
            }
            earlier.push(position);
        }
        changes[position].withdrawal = withdrawal.map(Box::new);
    }
    let trusted_ids = BTreeSet::from_iter(trusted.iter().map(|(id, ..)| id));
    for change in &mut *changes {
        change.withdrawal.take_if(|withdrawal| matches!(&**withdrawal, Withdrawal::RemoveFromBundle(key) if trusted_ids.contains(&key.id)));
    }
    super::departments::select(changes, trust_domain);
    keep_recreated_entries(
        changes,
        &Vec::from_iter(
            limits
                .into_values()
                .filter_map(|positions| positions.last().copied()),
        ),
    );
}

/// An entry that is created again usually gets another ID. The restored state lacks that one, so the deleted entry
/// stays in its place. `last` has the position of each object's last change.
fn keep_recreated_entries(changes: &mut [LaterChange], last: &[usize]) {
    let mut existing = BTreeMap::new();
    for change in last
        .iter()
        .map(|position| &changes[*position])
        .filter(|change| change.trust == Trust::Lifts)
    {
        if let Some(Withdrawal::Narrow(Bound::Entry(entry, redact))) = change.withdrawal.as_deref()
        {
            existing.insert(change.event().entry_identity(), (entry.clone(), *redact));
        }
    }
    for position in last {
        let change = &mut changes[*position];
        if let Some(Withdrawal::Delete(Object::Entry(id))) = change.withdrawal.as_deref()
            && let Some((mut entry, redact)) =
                existing.get(&change.event().entry_identity()).cloned()
        {
            entry.id = id.as_str().into();
            change.withdrawal = Some(Box::new(Withdrawal::Narrow(Bound::Entry(entry, redact))));
        }
    }
}
