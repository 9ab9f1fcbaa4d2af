//! Warns of objects that are valid, but cannot be what the user wants.

use std::collections::{BTreeSet, HashMap, HashSet};

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::input;
use chancery_api::chancery::set::v1::Object;
use chancery_api::chancery::set::v1::object::Object as Message;
use chancery_manifest::{Declared, DeclaredSet, Manifest};

use super::plan::SetPlan;
use crate::verbs::entry::SelectorWarnings;

/// For all objects, without a cluster.
pub(super) fn of_files(manifest: &Manifest, host: &mut Host<'_>) -> Result<(), CliError> {
    let mut warnings = Warnings::default();
    for set in manifest.sets.values() {
        warnings.check(set, set.objects.iter(), host.now_unix_s);
    }
    input::warn(&warnings.shown.finish(), host)
}

/// For new and changed objects, with the warnings of the server.
pub(super) fn of_plans(
    manifest: &Manifest,
    plans: &[SetPlan<'_>],
    host: &mut Host<'_>,
) -> Result<(), CliError> {
    let mut warnings = Warnings::default();
    for plan in plans.iter().filter(|plan| !plan.changes.is_empty()) {
        let changed = plan.changes.iter().filter(|change| change.wanted.is_some());
        warnings.check(
            plan.declared,
            changed.filter_map(|change| change.declared),
            host.now_unix_s,
        );
    }
    let paths = |declared| {
        likeness(declared)
            .map(|(paths, _)| paths)
            .unwrap_or_default()
    };
    let all = manifest.sets.values().flat_map(|set| &set.objects);
    let given: HashSet<_> = all.map(|declared| paths(&declared.object)[0]).collect();
    for (message, (declared, field)) in plans.iter().flat_map(|plan| &plan.warnings) {
        // The server does not know the other entries of the files.
        if field != "parent_id" || !given.contains(&paths(&declared.object)[1]) {
            warnings.add(declared, field, message.clone());
        }
    }
    input::warn(&warnings.shown.finish(), host)
}

#[derive(Default)]
struct Warnings {
    shown: SelectorWarnings,
}

impl Warnings {
    fn check<'m>(
        &mut self,
        set: &DeclaredSet,
        objects: impl Iterator<Item = &'m Declared>,
        now: i64,
    ) {
        let mut same: HashMap<_, Vec<&Declared>> = HashMap::new();
        for declared in &set.objects {
            same.entry(likeness(&declared.object))
                .or_default()
                .push(declared);
        }
        for declared in objects {
            let Some(Message::Entry(entry)) = &declared.object.object else {
                continue;
            };
            self.shown.check(entry, |warning| {
                declared.problem("selectors", warning).to_string()
            });
            if entry.expires_at != 0 && entry.expires_at < now {
                self.add(
                    declared,
                    "expires_at",
                    "it has passed, so the server deletes the entry again".to_owned(),
                );
            }
            if let Some(other) = same[&likeness(&declared.object)]
                .iter()
                .find(|other| other.name != declared.name)
            {
                self.add(
                    declared,
                    "",
                    format!(
                        "entry {} has the same SPIFFE ID, parent and selectors",
                        other.name
                    ),
                );
            }
        }
    }

    fn add(&mut self, declared: &Declared, field: &str, message: String) {
        self.shown.add(declared.problem(field, message).to_string());
    }
}

/// The paths and the selectors of an entry.
type Likeness<'a> = ([Option<&'a str>; 2], BTreeSet<(&'a str, &'a str)>);

fn likeness(object: &Object) -> Option<Likeness<'_>> {
    let Some(Message::Entry(entry)) = &object.object else {
        return None;
    };
    let paths =
        [&entry.spiffe_id, &entry.parent_id].map(|id| id.as_ref().map(|id| id.path.as_str()));
    Some((
        paths,
        entry
            .selectors
            .iter()
            .map(|s| (&*s.r#type, &*s.value))
            .collect(),
    ))
}
