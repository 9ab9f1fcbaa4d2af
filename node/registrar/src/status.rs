//! The status of the custom resources: the fields of SPIRE's controller manager, `error`, and the
//! last valid spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube::core::SelectorExt as _;
use serde::Serialize;
use serde_json::{Value, json};

use crate::custom::{Custom, EARLIER_SPEC, LAST_VALID_SPEC, with_earlier_spec};
use crate::model::{Model, Outcome};
use crate::objects::{Key, Origin};

pub(crate) type Statuses = BTreeMap<Arc<Origin>, Value>;

#[derive(Default, Serialize)]
struct RuleStatus {
    stats: Stats,
    /// The first problem.
    error: Option<String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Stats {
    namespaces_selected: usize,
    namespaces_ignored: usize,
    pods_selected: usize,
    pod_entry_render_failures: usize,
    entries_masked: usize,
    entries_to_set: usize,
    entry_failures: usize,
}

/// `failures` are the writer's. `exists` says whether the registry has an entry.
pub(crate) fn compute(
    model: &Model,
    failures: &BTreeMap<String, String>,
    exists: impl Fn(&str) -> bool,
) -> Statuses {
    let mut rules = of_rules(model, failures, exists);
    let mut all = Statuses::new();
    for custom in model.rules.values() {
        let mut status = json!(rules.remove(&custom.origin));
        status[EARLIER_SPEC] = custom.earlier_source().into();
        add(&mut all, custom, status);
    }
    for custom in model.static_entries.values() {
        let entry = custom.applied();
        let masked = entry.is_some_and(|entry| is_masked(model, &custom.origin, &entry.id));
        let error = custom
            .error()
            .or_else(|| failures.get(entry?.id.as_str()).cloned());
        let (rendered, set) = (custom.is_valid(), !masked && error.is_none());
        let status = json!({"rendered": rendered, "masked": masked, "set": set, "error": error});
        add(&mut all, custom, status);
    }
    for custom in model.partners.values() {
        add(&mut all, custom, json!({"error": custom.error()}));
    }
    // Their status belongs to the registrar of their new class.
    all.retain(|origin, _| {
        !model
            .leaving
            .contains(&(origin.kind, Key::new("", &origin.name)))
    });
    all
}

/// Adds a status, with the fields that all kinds have.
fn add<T>(all: &mut Statuses, custom: &Custom<T>, mut status: Value) {
    status[LAST_VALID_SPEC] = custom.applied_source().into();
    status["observedGeneration"] = custom.generation.into();
    all.insert(Arc::clone(&custom.origin), status);
}

fn of_rules<'a>(
    model: &'a Model,
    failures: &BTreeMap<String, String>,
    exists: impl Fn(&str) -> bool,
) -> BTreeMap<&'a Arc<Origin>, RuleStatus> {
    let mut all = BTreeMap::<_, RuleStatus>::new();
    for custom in model.rules.values() {
        let RuleStatus { stats, error } = all.entry(&custom.origin).or_default();
        *error = custom.error();
        for (key, labels) in &model.namespaces {
            if custom
                .applied()
                .is_some_and(|rule| rule.namespaces.matches(labels))
            {
                stats.namespaces_selected += 1;
                stats.namespaces_ignored += usize::from(model.settings.ignores(&key.name));
            }
        }
    }
    for (pod, outcomes) in &model.outcomes {
        for (origin, outcome) in outcomes {
            let Some(RuleStatus { stats, error }) = all.get_mut(origin) else {
                continue;
            };
            stats.pods_selected += 1;
            let mut problem = None;
            match outcome {
                Outcome::NotNeeded => {}
                Outcome::Failed(why) => {
                    stats.pod_entry_render_failures += 1;
                    problem = Some(why.clone());
                }
                Outcome::Kept { error: why, id } => {
                    stats.pod_entry_render_failures += 1;
                    stats.entries_to_set += usize::from(!failures.contains_key(id) || exists(id));
                    stats.entry_failures += usize::from(failures.contains_key(id));
                    problem = Some(with_earlier_spec(why));
                }
                Outcome::Declared(id) if is_masked(model, origin, id) => stats.entries_masked += 1,
                Outcome::Declared(id) => {
                    problem = failures.get(id).cloned();
                    stats.entries_to_set += usize::from(problem.is_none() || exists(id));
                    stats.entry_failures += usize::from(problem.is_some());
                }
            }
            if let Some(why) = problem {
                error.get_or_insert_with(|| format!("pod {}/{}: {why}", pod.namespace, pod.name));
            }
        }
    }
    all
}

fn is_masked(model: &Model, origin: &Arc<Origin>, id: &str) -> bool {
    model
        .declared(id)
        .is_some_and(|first| first.origin != *origin)
}
