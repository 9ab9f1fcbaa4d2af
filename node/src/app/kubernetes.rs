//! The leader's tasks in Kubernetes: registrars, the trust bundle in ConfigMaps, and removing members
//! when the StatefulSet is scaled down. Each server also marks the claim of its volume.

use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::stateful_set::PodMembership;
use chancery_conditions::catalogue::server::{
    BUNDLE_NOT_PUBLISHED, REPLICAS_NOT_FOLLOWED, VOLUME_NOT_PROTECTED,
};
use chancery_issuance::authority::Issuer;
use chancery_kubernetes::{ApiServer, Error};
use chancery_server_config::{BundleConfigMap, StatefulSet};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::former_cluster::{CLUSTER_ID, START_ANEW, TRUST_DOMAIN};
use super::parts::Parts;
use crate::backup::published_roots::{ROOTS, Record};

/// How often the bundle in memory is compared with the published one.
const BUNDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The bundle is written again after this time, in case the ConfigMap was replaced.
const REPUBLISH_AFTER: Duration = Duration::from_secs(60);
/// How often `spec.replicas` is read, and a failed request repeated.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The annotation of a claim whose CA keys need a passphrase.
pub(crate) const SEALED_KEYS: &str = "chancery/sealed-keys";

pub(super) fn spawn_kubernetes_tasks(parts: &Parts, tasks: &mut JoinSet<()>) {
    let config = parts.config.kubernetes.clone();
    let consensus = || parts.cluster.consensus.clone();
    for settings in config.registrars {
        let (state, federation) = (parts.cluster.state.clone(), parts.federation.clone());
        let admin_ids = parts.admin_ids.subscribe();
        let task = move || {
            let (settings, admin_ids) = (settings.clone(), admin_ids.clone());
            chancery_registrar::run(settings, admin_ids, state.clone(), federation.clone())
        };
        tasks.spawn(consensus().while_leader(task));
    }
    for map in config.bundle_config_maps {
        let (state, issuer) = (parts.cluster.state.clone(), parts.issuance.issuer.clone());
        tasks.spawn(
            consensus()
                .while_leader(move || publish_bundle(map.clone(), state.clone(), issuer.clone())),
        );
    }
    if let Some(set) = config.stateful_set.clone() {
        let is_sealed = parts
            .config
            .keys
            .files()
            .is_some_and(|files| files.passphrase_file.is_some());
        tasks.spawn(mark_claim(set, is_sealed));
    }
    if let Some((set, pods)) = config.stateful_set.zip(pod_membership(parts)) {
        tasks.spawn(consensus().while_leader(move || follow_replicas(set.clone(), pods.clone())));
    }
}

/// `None` unless the servers run as a StatefulSet.
pub(super) fn pod_membership(parts: &Parts) -> Option<PodMembership> {
    Some(PodMembership {
        addresses: parts
            .config
            .kubernetes
            .stateful_set
            .as_ref()?
            .addresses
            .clone(),
        state: parts.cluster.state.clone(),
        members: parts.cluster.members.clone(),
        tls: parts.node.peer_tls.clone(),
    })
}

/// The template of a StatefulSet's claims cannot change, so the chart cannot annotate those of an existing release.
async fn mark_claim(set: StatefulSet, is_sealed: bool) {
    let Some(path) = set.claim_path else {
        return;
    };
    let annotations = json!({"argocd.argoproj.io/sync-options": "Prune=false,Delete=false", SEALED_KEYS: is_sealed.to_string()});
    let (api, patch) = (
        ApiServer::new(set.kubeconfig),
        json!({"metadata": {"annotations": annotations}}),
    );
    while let Err(error) = api.patch(&path, &patch).await {
        VOLUME_NOT_PROTECTED.raise("", format!("cannot annotate {path}: {error}"));
        sleep(POLL_INTERVAL).await;
    }
    VOLUME_NOT_PROTECTED.clear("");
}

async fn publish_bundle(map: BundleConfigMap, state: StateHandle, issuer: Issuer) {
    // The ConfigMaps of different Kubernetes clusters usually have the same path.
    let name = match &map.kubeconfig {
        Some(file) => format!("{} of {}", map.path, file.display()),
        None => map.path.clone(),
    };
    let api = ApiServer::new(map.kubeconfig);
    let condition = BUNDLE_NOT_PUBLISHED.scoped(&name);
    let (mut published, mut age) = (String::new(), Stopwatch::start());
    let mut recorded = Record::default();
    loop {
        let pem = issuer.bundle().to_pem();
        let current = Record::of(state.registry());
        // Otherwise each write to the cluster would change the ConfigMap.
        if current.roots != recorded.roots {
            (recorded, published) = (current, String::new());
        }
        let is_due = !pem.is_empty() && (pem != published || age.elapsed() > REPUBLISH_AFTER);
        // A leader that lost its quorum must not overwrite the bundle of its successor.
        if is_due && state.ensure_latest().await.is_ok() {
            let cluster = state.local().cluster().clone();
            let roots = json!(recorded).to_string();
            let record = json!({CLUSTER_ID: cluster.id, TRUST_DOMAIN: cluster.trust_domain, START_ANEW: null, ROOTS: roots});
            let patch = json!({"metadata": {"annotations": record}, "data": {&map.key: pem}});
            match patch_config_map(&api, &map.path, &patch).await {
                Ok(()) => {
                    (published, age) = (pem, Stopwatch::start());
                    condition.clear();
                }
                Err(error) => {
                    condition.raise(format!("cannot write the trust bundle to {name}: {error}"));
                    tracing::warn!(config_map = name, %error, "cannot publish the trust bundle; retrying");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        sleep(BUNDLE_INTERVAL).await;
    }
}

/// Creates the ConfigMap if it is missing. One that is in no manifest is safe from tools that replace or prune objects.
async fn patch_config_map(api: &ApiServer, path: &str, patch: &Value) -> Result<(), Error> {
    match api.patch(path, patch).await {
        Err(error) if error.is_not_found() => {
            let name = path.rsplit('/').next();
            let empty =
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
            // Unlike a POST, an apply can be allowed for a single name.
            api.apply(path, &empty).await?;
            api.patch(path, patch).await
        }
        result => result,
    }
}

async fn follow_replicas(set: StatefulSet, pods: PodMembership) {
    let api = ApiServer::new(set.kubeconfig);
    let condition = REPLICAS_NOT_FOLLOWED.scoped("");
    loop {
        sleep(POLL_INTERVAL).await;
        let scaled = async {
            let object: Value = api.get(&set.path).await?;
            let replicas = serde_json::from_value(object["spec"]["replicas"].clone())?;
            anyhow::Ok(pods.scale_down(replicas).await?)
        };
        let error = scaled.await.err();
        condition.set(
            error
                .as_ref()
                .map(|error| format!("cannot follow {}: {error}", set.path)),
        );
        if let Some(error) = error {
            tracing::warn!(stateful_set = set.path, %error, "cannot follow spec.replicas; the members are unchanged");
        }
    }
}
