//! Compares the order of a file's entries with the order in which a process would receive them.
//!
//! Most programs use their first identity, and the cluster puts a new entry after all others. A new entry
//! above an existing one is either a lost entry that must be first again, or an addition that must not
//! displace the other. Only the user knows which, so the plan is refused.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use chancery_api::chancery::set::v1::object::Object as Message;
use chancery_api::chancery::set::v1::{Action, Difference, Object};
use chancery_api::spire::api::types::{Entry, Selector, Spiffeid};
use chancery_manifest::{Declared, Problem};

use super::plan::SetPlan;

/// The position of a new entry that follows all existing ones.
const LAST: u64 = u64::MAX;

type Selectors<'a> = BTreeSet<(&'a str, &'a str)>;

/// A declared entry, and its place after the plan is applied.
pub(super) struct Placed<'m> {
    pub(super) declared: &'m Declared,
    pub(super) entry: &'m Entry,
    position: u64,
    /// It is new, or selects other processes than before.
    is_changed: bool,
    /// Set if it exists, and will reach other processes than it does now.
    former: Option<Former>,
}

/// The processes that an entry reaches before the plan is applied.
enum Former {
    /// None of those of its declared parent.
    Nothing,
    Selectors(Vec<Selector>),
}

impl<'m> Placed<'m> {
    /// `None` if no process receives the object, or if the cluster records no order.
    pub(super) fn of(declared: &'m Declared, difference: &Difference, now: i64) -> Option<Self> {
        let (entry, position) = (entry_of(&declared.object)?, difference.position?);
        let current = difference.current.as_ref().and_then(entry_of);
        let former = current.and_then(|current| {
            let has_moved = path(current.parent_id.as_ref()) != path(entry.parent_id.as_ref());
            if has_moved || !is_for_process(current, now) {
                return Some(Former::Nothing);
            }
            (selectors(current) != selectors(entry))
                .then(|| Former::Selectors(current.selectors.clone()))
        });
        is_for_process(entry, now).then_some(Self {
            declared,
            entry,
            position,
            is_changed: position == LAST || former.is_some(),
            former,
        })
    }

    /// Whether it exists, and will reach other processes than it does now.
    pub(super) fn is_redirected(&self) -> bool {
        self.former.is_some()
    }

    /// The selectors by which the processes of its declared parent have this identity now; `None` if none has.
    pub(super) fn current_selectors(&self) -> Option<&[Selector]> {
        match &self.former {
            None => (self.position != LAST).then_some(self.entry.selectors.as_slice()),
            Some(Former::Nothing) => None,
            Some(Former::Selectors(selectors)) => Some(selectors),
        }
    }

    /// Its key in the order of identities. New entries are created in the order of their file.
    pub(super) fn rank(&self) -> (u64, usize, &str) {
        let number = match self.position {
            LAST => self.declared.number,
            _ => 0,
        };
        (self.position, number, &self.entry.id)
    }
}

/// Refuses the changes after which the cluster's order would contradict a file. If it does so already, the
/// plan gets a warning.
pub(super) fn check(plans: &mut [SetPlan<'_>], problems: &mut Vec<Problem>) {
    let mut warnings = Vec::new();
    for (above, below) in swapped(plans) {
        let (above_id, below_id) = (&above.entry.id, &below.entry.id);
        if above.is_changed || below.is_changed {
            let message = format!(
                "a process that also matches entry {below_id} would receive that identity first, although the file \
                 lists it later. If that is right, move {above_id} below {below_id}. To put {above_id} first, run \
                 `chancery entry delete -entryID {below_id}`, and apply the file again at once"
            );
            problems.push(above.declared.problem("", message));
        } else {
            let message = format!(
                "a process that also matches entry {below_id} receives that identity first, but would not in a new \
                 cluster from this file; move {above_id} below {below_id}"
            );
            warnings.push((message, (above.declared, String::new())));
        }
    }
    if let Some(plan) = plans.first_mut() {
        plan.warnings.extend(warnings);
    }
}

/// Pairs of entries in the order of their file, which some process receives the other way round.
fn swapped<'p, 'm>(plans: &'p [SetPlan<'m>]) -> Vec<(&'p Placed<'m>, &'p Placed<'m>)> {
    let mut groups: HashMap<_, Vec<_>> = HashMap::new();
    for placed in plans.iter().flat_map(|plan| &plan.placed) {
        let parent = path(placed.entry.parent_id.as_ref());
        let group = groups.entry((&*placed.declared.place.file, parent));
        group.or_default().push(placed);
    }
    let changes = plans.iter().flat_map(|plan| &plan.changes);
    let deleted: HashMap<_, _> = changes
        .filter(|change| change.action == Action::Delete)
        .filter_map(|change| entry_of(change.current.as_deref()?))
        .map(|entry| (paths(entry), entry))
        .collect();

    let mut pairs = BTreeMap::new();
    for mut group in groups.into_values() {
        group.sort_unstable_by_key(|placed| placed.declared.number);
        if group.is_sorted_by(|a, b| a.rank() <= b.rank()) {
            continue;
        }
        let mut by_selectors: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for placed in group {
            // A replacement is meant for the processes of the entry that it replaces.
            let replaced = deleted.get(&paths(placed.entry)).copied();
            let replaced = replaced.filter(|_| placed.position == LAST);
            for entry in replaced.into_iter().chain([placed.entry]) {
                let same = by_selectors.entry(selectors(entry)).or_default();
                same.push(placed);
            }
        }
        for mut identities in identities_of_processes(&by_selectors) {
            identities.sort_unstable_by_key(|placed| placed.declared.number);
            for (above, below) in swapped_among(&identities) {
                let is_changed = above.is_changed || below.is_changed;
                pairs.insert((below.declared.number, is_changed), (above, below));
            }
        }
    }
    pairs.into_values().collect()
}

/// For each set of selectors in its order, the entries that match a process which has exactly those.
fn identities_of_processes<T: Copy>(
    by_selectors: &BTreeMap<Selectors<'_>, Vec<T>>,
) -> impl Iterator<Item = Vec<T>> {
    let mut counts: HashMap<_, usize> = HashMap::new();
    for selector in by_selectors.keys().flatten() {
        *counts.entry(selector).or_default() += 1;
    }
    // An index by the rarest selector avoids comparing all pairs.
    let mut index: HashMap<_, Vec<_>> = HashMap::new();
    for (needed, entries) in by_selectors {
        if let Some(rarest) = needed.iter().min_by_key(|selector| counts[selector]) {
            index.entry(rarest).or_default().push((needed, entries));
        }
    }
    by_selectors.keys().map(move |process| {
        let candidates = process.iter().filter_map(|selector| index.get(&selector));
        candidates
            .flatten()
            .filter(|(needed, _)| needed.is_subset(process))
            .flat_map(|(_, entries)| entries.iter().copied())
            .collect()
    })
}

/// `identities` are those of one process, in the order of the file.
fn swapped_among<'p, 'm>(identities: &[&'p Placed<'m>]) -> Vec<(&'p Placed<'m>, &'p Placed<'m>)> {
    // Of the changed entries so far and of the others, the one that the process receives last.
    let (mut changed, mut other) = (None::<&'p Placed<'m>>, None::<&'p Placed<'m>>);
    let mut pairs = Vec::new();
    for &placed in identities {
        let mut earlier = changed.into_iter().chain(other);
        let above = earlier.find(|above| above.rank() > placed.rank());
        pairs.extend(above.map(|above| (above, placed)));
        let last = match placed.is_changed {
            true => &mut changed,
            false => &mut other,
        };
        if last.is_none_or(|last| last.rank() < placed.rank()) {
            *last = Some(placed);
        }
    }
    pairs
}

pub(super) fn is_for_process(entry: &Entry, now: i64) -> bool {
    let parent = path(entry.parent_id.as_ref());
    !entry.store_svid
        && !entry.downstream
        // Such an entry gives a host its name.
        && entry.selectors.iter().all(|one| one.r#type != "spiffe_id")
        && parent != "/spire/server"
        && !parent.starts_with("/spire/platform/")
        && (entry.expires_at == 0 || entry.expires_at >= now)
}

pub(super) fn entry_of(object: &Object) -> Option<&Entry> {
    match &object.object {
        Some(Message::Entry(entry)) => Some(entry),
        _ => None,
    }
}

pub(super) fn path(id: Option<&Spiffeid>) -> &str {
    id.map_or("", |id| id.path.as_str())
}

fn paths(entry: &Entry) -> [&str; 2] {
    [&entry.spiffe_id, &entry.parent_id].map(|id| path(id.as_ref()))
}

fn selectors(entry: &Entry) -> Selectors<'_> {
    let all = entry.selectors.iter();
    all.map(|s| (s.r#type.as_str(), s.value.as_str())).collect()
}
