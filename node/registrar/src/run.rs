//! The registrar's loop.
//!
//! It writes only while it has a complete list of every kind and has rendered every changed pod. So
//! an API server that is unavailable, or a new leader that is still listing, never deletes an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::{
    REGISTRAR_CANNOT_WATCH, REGISTRAR_CANNOT_WRITE, RESOURCE_INVALID,
};
use chancery_identity::id::SpiffeId;
use chancery_kubernetes::{ApiServer, Error};
use chancery_web::federation::Federation;
use futures::StreamExt as _;
use kube::api::DynamicObject;
use kube::runtime::watcher::Event;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::model::Model;
use crate::objects::{Key, Kind};
use crate::status::{self, Statuses};
use crate::writer::Writer;
use crate::{Settings, status_writer};

/// Events in the queue, and events or pods handled before other tasks may run.
const STEP: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// Changes are collected for this long before the status is computed, which reads all pods.
const STATUS_DELAY: Duration = Duration::from_secs(2);
/// How long a resource keeps its entries after it was given another class: enough for a restart of all servers.
const CLASS_CHANGE_TIME: Duration = Duration::from_secs(600);

type Events = mpsc::Receiver<(Kind, Event<DynamicObject>)>;

/// Runs the registrar of one Kubernetes cluster until the future is dropped. Only the leader calls it.
pub async fn run(
    settings: Settings,
    admin_ids: watch::Receiver<Vec<SpiffeId>>,
    state: StateHandle,
    federation: Federation,
) {
    let api = ApiServer::new(settings.kubeconfig.clone());
    let cluster = settings.name.clone();
    let (sender, events) = mpsc::channel(STEP);
    let mut watches = JoinSet::new();
    for kind in Kind::ALL {
        watches.spawn(watch_kind(
            api.clone(),
            cluster.clone(),
            kind,
            sender.clone(),
        ));
    }
    let (statuses, to_write) = watch::channel(Arc::default());
    tokio::select! {
        () = reconcile(Model::new(settings), admin_ids, events, state, federation, statuses) => {}
        () = status_writer::write(&api, &cluster, to_write) => {}
        // Passes on the panic of a watch.
        _ = watches.join_all() => {}
    }
}

async fn reconcile(
    mut model: Model,
    mut admin_ids: watch::Receiver<Vec<SpiffeId>>,
    mut events: Events,
    state: StateHandle,
    federation: Federation,
    statuses: watch::Sender<Arc<Statuses>>,
) {
    model.settings.set_admin_ids(&admin_ids.borrow_and_update());
    let cluster = model.settings.name.clone();
    let mut feed = state.registry().subscribe();
    let mut writer = Writer::new(state.clone(), federation);
    writer.mark_all(&mut model);
    let mut listings = Listings::new();
    let mut status_due = None;
    let mut leaving_due = None;
    let mut received = Vec::new();
    let invalid = RESOURCE_INVALID.scoped(&cluster);
    let cannot_write = REGISTRAR_CANNOT_WRITE.scoped(format!("entries of {cluster}"));
    loop {
        let has_work = !model.changed_pods.is_empty() || writer.has_work(&model);
        let leaving = leaving_due.unwrap_or_else(|| Instant::now() + CLASS_CHANGE_TIME);
        leaving_due = (!model.leaving.is_empty()).then_some(leaving);
        tokio::select! {
            () = sleep_until(leaving), if leaving_due.is_some() => model.drop_leaving(),
            _ = events.recv_many(&mut received, STEP) => {
                for (kind, event) in received.drain(..) {
                    listings.apply(&mut model, kind, event);
                }
            }
            Ok(()) = admin_ids.changed() => {
                model.settings.set_admin_ids(&admin_ids.borrow_and_update());
                writer.mark_all(&mut model);
            }
            change = feed.recv() => {
                let mut next = change;
                // All that are waiting, so that they become one batch.
                loop {
                    match next {
                        Ok(change) => writer.mark(&mut model, &change.kind),
                        Err(RecvError::Lagged(_)) => writer.mark_all(&mut model),
                        Err(RecvError::Closed) => return,
                    }
                    if feed.is_empty() {
                        break;
                    }
                    next = feed.recv().await;
                }
                continue;
            }
            () = sleep_until(status_due.unwrap_or_else(Instant::now)), if status_due.is_some() => {
                status_due = None;
                let all = status::compute(&model, &writer.failures, |id| state.local().entry(id).is_some());
                let mut errors = all.iter().filter_map(|(origin, status)| Some((origin, status["error"].as_str()?)));
                let count = errors.clone().count();
                chancery_telemetry::registrar_errors(&cluster, count);
                invalid.set(errors.next().map(|(origin, error)| {
                    let (resource, name) = (origin.kind.resource().plural, &origin.name);
                    format!("{resource}/{name} in {cluster} cannot be applied (1 of {count}): {error}")
                }));
                statuses.send_replace(Arc::new(all));
                continue;
            }
            () = std::future::ready(()), if has_work && listings.are_complete() => {}
        }
        if !listings.are_complete() {
            continue;
        }
        while !model.changed_pods.is_empty() {
            model.render(STEP, &state.local());
            tokio::task::yield_now().await;
        }
        model.accept_rules();
        let written = writer.write(&mut model).await;
        cannot_write.set(
            written.as_ref().err().map(|error| {
                format!("the registrar cannot write the entries of {cluster}: {error}")
            }),
        );
        if let Err(error) = written {
            tracing::warn!(cluster, error, "registrar cannot write entries; retrying");
            sleep(RETRY_PAUSE).await;
            writer.mark_all(&mut model);
        }
        status_due.get_or_insert_with(|| Instant::now() + STATUS_DELAY);
        tokio::task::yield_now().await;
    }
}

/// The kinds whose list is not complete, each with the known objects that it has not named yet.
pub(crate) struct Listings(BTreeMap<Kind, BTreeSet<Key>>);

impl Listings {
    pub(crate) fn new() -> Self {
        Self(Kind::ALL.map(|kind| (kind, BTreeSet::new())).into())
    }

    pub(crate) fn are_complete(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn apply(&mut self, model: &mut Model, kind: Kind, event: Event<DynamicObject>) {
        match event {
            Event::Init => drop(self.0.insert(kind, model.keys(kind))),
            Event::InitApply(object) | Event::Apply(object) => {
                let key = Key::of(&object);
                if let Some(missing) = self.0.get_mut(&kind) {
                    missing.remove(&key);
                }
                model.set(kind, &key, Some(&object));
            }
            Event::Delete(object) => model.set(kind, &Key::of(&object), None),
            Event::InitDone => {
                for key in self.0.remove(&kind).unwrap_or_default() {
                    model.set(kind, &key, None);
                }
                if self.are_complete() {
                    tracing::info!(
                        cluster = model.settings.name,
                        "registrar has listed all objects"
                    );
                }
            }
        }
    }
}

async fn watch_kind(
    api: ApiServer,
    cluster: String,
    kind: Kind,
    sender: mpsc::Sender<(Kind, Event<DynamicObject>)>,
) {
    let mut events = api.watch(kind.resource());
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    let resource = kind.resource().plural;
    let subject = format!("{resource} of {cluster}");
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => {
                // `Init` precedes each attempt to list, also one that fails.
                if !matches!(event, Event::Init) {
                    backoff.reset();
                    REGISTRAR_CANNOT_WATCH.clear(&subject);
                }
                if sender.send((kind, event)).await.is_err() {
                    return;
                }
            }
            // The API server has compacted its history; the watch lists again.
            Err(Error::Status { code: 410, .. }) => sleep(RETRY_PAUSE).await,
            Err(error) => {
                chancery_telemetry::registrar_watch_failed(&cluster);
                let advice = error
                    .is_not_found()
                    .then_some("install the CustomResourceDefinitions of the Helm chart");
                tracing::warn!(cluster, resource, %error, advice, "registrar cannot watch; existing entries stay");
                // A watch that resumes sends no event until an object changes.
                let cause = format!("the registrar cannot watch the {subject}: {error}");
                REGISTRAR_CANNOT_WATCH.note_for(3 * RETRY_PAUSE_MAX, &subject, cause);
                sleep(backoff.next(1.0)).await;
            }
        }
    }
}
