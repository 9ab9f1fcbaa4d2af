//! Decides in which order the changes of several sets are made.
//!
//! Each set is applied as a whole if possible. But a process receives its identities in the order in which
//! their entries were created, so the entries of one file are always created in the order of that file. An
//! interrupted run has created the first of them, and the next run continues in the same order.

use std::collections::HashMap;
use std::ops::Range;

use chancery_api::chancery::set::v1::{Action, Kind};
use chancery_manifest::Declared;

use super::plan::{Change, SetPlan};

/// Consecutive changes of one plan.
pub(super) struct Part {
    /// Index of the plan.
    pub(super) plan: usize,
    pub(super) changes: Range<usize>,
}

/// When a change is made. Changes of the same stage follow the order of the plans.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// With all other changes of its set.
    WholeSet,
    /// Before all entries, which may need this kind of object.
    Definition(Kind),
    /// With the new entry that has this [number](Declared::number).
    Entry(usize),
    /// Other sets must first empty the department.
    DepartmentDeletion,
}

/// Sorts the plans into the order in which whole sets are applied.
pub(super) fn sort(plans: &mut [SetPlan<'_>]) {
    plans.sort_by_cached_key(|plan| {
        // Other sets may need the departments and relationships of a set.
        let created = plan.changes.first().filter(|c| c.action == Action::Create);
        let first_entry = plan.changes.iter().find_map(new_entry);
        (
            created.map_or(Kind::Entry, |change| change.kind),
            first_entry.map_or(usize::MAX, |entry| entry.number),
        )
    });
}

/// All changes of the [sorted](sort) plans, in the order in which they are made.
pub(super) fn parts(plans: &[SetPlan<'_>]) -> Vec<Part> {
    let are_whole = keeps_order_of_files(plans);
    let mut staged = Vec::new();
    for (index, plan) in plans.iter().enumerate() {
        let mut last_entry = usize::MAX;
        for (at, change) in plan.changes.iter().enumerate() {
            last_entry = new_entry(change).map_or(last_entry, |entry| entry.number);
            let stage = if plan.deletes_departments_last && change.deletes_department() {
                Stage::DepartmentDeletion
            } else if are_whole {
                Stage::WholeSet
            } else if change.kind != Kind::Entry && change.action != Action::Delete {
                Stage::Definition(change.kind)
            } else {
                Stage::Entry(last_entry)
            };
            staged.push((stage, index, at));
        }
    }
    staged.sort_unstable();
    let mut parts = Vec::<Part>::new();
    for (_, plan, at) in staged {
        match parts.last_mut() {
            Some(last) if last.plan == plan => last.changes.end = at + 1,
            _ => parts.push(Part {
                plan,
                changes: at..at + 1,
            }),
        }
    }
    parts
}

/// Whether one set after the other would create the entries of each file in the order of that file.
fn keeps_order_of_files(plans: &[SetPlan<'_>]) -> bool {
    let mut last_of_file = HashMap::new();
    let changes = plans.iter().flat_map(|plan| &plan.changes);
    changes.filter_map(new_entry).all(|entry| {
        let last = last_of_file.insert(&*entry.place.file, entry.number);
        last.is_none_or(|last| last < entry.number)
    })
}

fn new_entry<'m>(change: &Change<'m>) -> Option<&'m Declared> {
    let is_new_entry = (change.action, change.kind) == (Action::Create, Kind::Entry);
    change.declared.filter(|_| is_new_entry)
}
