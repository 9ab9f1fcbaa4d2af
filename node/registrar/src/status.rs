//! The status of the custom resources: the fields of SPIRE's controller manager, and `error`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chancery_conditions::catalogue::server::REGISTRAR_CANNOT_WRITE;
use chancery_kubernetes::ApiServer;
use kube::core::SelectorExt as _;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::model::{Custom, Model, Outcome};
use crate::objects::Origin;

const RETRY_PAUSE: Duration = Duration::from_secs(10);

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

/// `failures` are the writer's.
pub(crate) fn compute(model: &Model, failures: &BTreeMap<String, String>) -> Statuses {
    let rules = of_rules(model, failures).into_iter();
    let mut all: Statuses = rules
        .map(|(origin, status)| (Arc::clone(origin), json!(status)))
        .collect();
    for Custom { origin, spec } in model.static_entries.values() {
        let masked = spec
            .as_ref()
            .is_ok_and(|entry| is_masked(model, origin, &entry.id));
        let error = spec
            .as_ref()
            .map_or_else(Some, |entry| failures.get(&entry.id));
        let set = !masked && error.is_none();
        let status =
            json!({"rendered": spec.is_ok(), "masked": masked, "set": set, "error": error});
        all.insert(Arc::clone(origin), status);
    }
    for Custom { origin, spec } in model.partners.values() {
        all.insert(Arc::clone(origin), json!({"error": spec.as_ref().err()}));
    }
    all
}

fn of_rules<'a>(
    model: &'a Model,
    failures: &BTreeMap<String, String>,
) -> BTreeMap<&'a Arc<Origin>, RuleStatus> {
    let mut all = BTreeMap::<_, RuleStatus>::new();
    for Custom { origin, spec } in model.rules.values() {
        let RuleStatus { stats, error } = all.entry(origin).or_default();
        *error = spec.as_ref().err().cloned();
        for (key, labels) in &model.namespaces {
            if spec
                .as_ref()
                .is_ok_and(|rule| rule.namespaces.matches(labels))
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
                    problem = Some(why);
                }
                Outcome::Declared(id) if is_masked(model, origin, id) => stats.entries_masked += 1,
                Outcome::Declared(id) => {
                    problem = failures.get(id);
                    stats.entries_to_set += 1;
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
    model.declared(id).is_some_and(|(first, _)| first != origin)
}

/// Writes each status that changes, until the sender is dropped.
pub(crate) async fn write(
    api: &ApiServer,
    cluster: &str,
    mut statuses: watch::Receiver<Arc<Statuses>>,
) {
    let mut written = Statuses::new();
    let cannot_write = REGISTRAR_CANNOT_WRITE.scoped(format!("resources of {cluster}"));
    while statuses.changed().await.is_ok() {
        let current = Arc::clone(&statuses.borrow_and_update());
        written.retain(|origin, _| current.contains_key(origin));
        let mut failure = None;
        for (origin, status) in &*current {
            let before = written.get(origin).unwrap_or(&Value::Null);
            if before == status {
                continue;
            }
            let (resource, name) = (origin.kind.resource(), &origin.name);
            if let Some(error) = status["error"]
                .as_str()
                .filter(|error| before["error"] != *error)
            {
                tracing::warn!(
                    cluster,
                    resource = resource.plural,
                    name,
                    error,
                    "custom resource cannot be applied"
                );
            }
            let Ok(path) = resource.object(None, name) else {
                continue;
            };
            match api
                .patch(&format!("{path}/status"), &json!({"status": status}))
                .await
            {
                Err(error) if !error.is_not_found() => failure = Some(error),
                _ => drop(written.insert(Arc::clone(origin), status.clone())),
            }
        }
        cannot_write.set(failure.as_ref().map(|error| {
            format!("the registrar cannot write the status of resources in {cluster}: {error}")
        }));
        if let Some(error) = failure {
            tracing::warn!(cluster, %error, "cannot write the status of custom resources; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
            statuses.mark_changed();
        }
    }
}
