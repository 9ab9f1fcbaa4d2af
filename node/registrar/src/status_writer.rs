//! Writes the status of custom resources, and an Event when one gets an error.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment;
use chancery_conditions::catalogue::server::REGISTRAR_CANNOT_WRITE;
use chancery_kubernetes::{ApiServer, Error};
use chancery_telemetry::rfc3339;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::custom::{EARLIER_SPEC, LAST_VALID_SPEC};
use crate::objects::Origin;
use crate::status::Statuses;

const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Events of objects without a namespace belong here; `kubectl describe` finds them.
const EVENTS: &str = "/api/v1/namespaces/default/events";
const EVENT_CHARS_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error(
        "the CustomResourceDefinition of {0} has no status.{1}, so a new leader would \
         not know the last valid spec; apply the definitions of the Helm chart"
    )]
    OldDefinition(&'static str, &'static str),
}

/// Writes each status that changes, until the sender is dropped.
pub(crate) async fn write(
    api: &ApiServer,
    cluster: &str,
    mut statuses: watch::Receiver<Arc<Statuses>>,
) {
    let (mut reported, mut written) = (Arc::<Statuses>::default(), Statuses::new());
    let cannot_write = REGISTRAR_CANNOT_WRITE.scoped(format!("resources of {cluster}"));
    let mut logged = None;
    while statuses.changed().await.is_ok() {
        let current = Arc::clone(&statuses.borrow_and_update());
        written.retain(|origin, _| current.contains_key(origin));
        // The kinds whose definition is old. Of each, one resource is tried again.
        let (mut failure, mut outdated) = (None, Vec::new());
        for (origin, status) in &*current {
            let before = reported.get(origin).unwrap_or(&Value::Null);
            report_error(api, cluster, origin, before, status).await;
            let is_retry = before == status && outdated.contains(&origin.kind);
            if is_retry || written.get(origin) == Some(status) {
                continue;
            }
            match write_status(api, origin, status).await {
                Ok(()) => drop(written.insert(Arc::clone(origin), status.clone())),
                Err(error) => {
                    if matches!(error, WriteError::OldDefinition(..)) {
                        outdated.push(origin.kind);
                    }
                    written.remove(origin);
                    failure = Some(error.to_string());
                }
            }
        }
        reported = current;
        cannot_write.set(failure.as_ref().map(|error| {
            format!("the registrar cannot write the status of resources in {cluster}: {error}")
        }));
        if let Some(error) = &failure {
            if failure != logged {
                tracing::warn!(cluster, %error, "cannot write the status of custom resources; retrying");
            }
            // A new status does not wait for the pause.
            let _ = tokio::time::timeout(RETRY_PAUSE, statuses.changed()).await;
            statuses.mark_changed();
        }
        logged = failure;
    }
}

async fn write_status(api: &ApiServer, origin: &Origin, status: &Value) -> Result<(), WriteError> {
    let resource = origin.kind.resource();
    let Ok(path) = resource.object(None, &origin.name) else {
        return Ok(());
    };
    let mut patch = json!({"status": status});
    if !origin.uid.is_empty() {
        // The request fails if another resource has taken the name.
        patch["metadata"] = json!({"uid": origin.uid});
    }
    let stored: Value = match api.patched(&format!("{path}/status"), &patch).await {
        Err(error) if error.is_not_found() => return Ok(()),
        stored => stored?,
    };
    // The API server drops the fields that the definition does not have.
    let is_dropped = |field: &&str| !status[field].is_null() && stored["status"][field].is_null();
    let needed = [LAST_VALID_SPEC, EARLIER_SPEC, "observedGeneration"];
    match needed.into_iter().find(is_dropped) {
        Some(field) => Err(WriteError::OldDefinition(resource.plural, field)),
        None => Ok(()),
    }
}

/// Logs a new error. The first error of each generation is also an Event.
async fn report_error(
    api: &ApiServer,
    cluster: &str,
    origin: &Origin,
    before: &Value,
    status: &Value,
) {
    let Some(error) = status["error"].as_str() else {
        return;
    };
    let (resource, name) = (origin.kind.resource().plural, &origin.name);
    if before["error"] != error {
        tracing::warn!(
            cluster,
            resource,
            name,
            error,
            "custom resource cannot be applied"
        );
    }
    let is_edited = before["observedGeneration"] != status["observedGeneration"];
    if (is_edited || before["error"].is_null())
        && let Err(error) = api.post::<IgnoredAny>(EVENTS, &event(origin, error)).await
    {
        tracing::warn!(cluster, resource, name, %error, "cannot create an Event; allow the server to create events");
    }
}

fn event(origin: &Origin, error: &str) -> Value {
    let (resource, now) = (origin.kind.resource(), rfc3339(environment::now()));
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"generateName": "chancery-"},
        "involvedObject": {
            "apiVersion": format!("{}/{}", resource.group, resource.version),
            "kind": origin.kind.name(),
            "name": origin.name,
            "uid": origin.uid,
        },
        "type": "Warning",
        "reason": "CannotBeApplied",
        "message": error.chars().take(EVENT_CHARS_MAX).collect::<String>(),
        "source": {"component": "chancery"},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    })
}
