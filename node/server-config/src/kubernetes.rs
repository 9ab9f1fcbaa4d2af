//! `[node_attestors.k8s_psat]` and `[kubernetes]`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use chancery_attest::k8s_psat::ClusterSettings;
use chancery_cluster::stateful_set::PodAddresses;
use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{
    ConfigFile, HostPort, Key, Kind, Problem, duration, key, path, tables, text,
};
use chancery_identity::id::TrustDomain;
use chancery_issuance::authority::kubelets::SYNC_SECONDS_MAX;
use chancery_istio::Settings as Istio;
use chancery_kubernetes::{ApiServer, Resource};
use chancery_registrar::Settings;
use serde::Deserialize;

use super::Cluster;

const ATTESTED: &str = "node_attestors.k8s_psat.clusters";
const REGISTRARS: &str = "kubernetes.registrars";
const CONFIG_MAPS: &str = "kubernetes.bundle_config_maps";
const STATEFUL_SET: &str = "kubernetes.stateful_set.name";
const CLAIM: &str = "kubernetes.stateful_set.claim";
const CLUSTERS_MAX: usize = 256;

/// Everything that uses the API servers of Kubernetes clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Kubernetes {
    /// Clusters whose agents attest by `k8s_psat`.
    pub attested_clusters: Vec<ClusterSettings>,
    /// Clusters whose pods get registration entries.
    pub registrars: Vec<Settings>,
    /// Where the trust bundle is published.
    pub bundle_config_maps: Vec<BundleConfigMap>,
    /// Seconds within which kubelets update these ConfigMaps, and those of Istio meshes, in pods; 0 if there are none.
    pub bundle_sync_seconds: u32,
    /// The StatefulSet of the servers.
    pub stateful_set: Option<StatefulSet>,
}

/// A ConfigMap with the trust bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleConfigMap {
    /// Its path at the API server.
    pub path: String,
    /// The key of the bundle.
    pub key: String,
    /// `None`: the service account of this pod.
    pub kubeconfig: Option<PathBuf>,
}

/// The StatefulSet of the servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatefulSet {
    /// Its path at the API server.
    pub path: String,
    /// The path of this server's PersistentVolumeClaim.
    pub claim_path: Option<String>,
    /// Peer addresses of its pods.
    pub addresses: PodAddresses,
    /// `None`: the service account of this pod.
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Deserialize)]
struct RawConfigMap {
    name: String,
    key: Option<String>,
    kube_config_file: Option<PathBuf>,
}

const NAME: Kind = Kind::Text { bytes_max: 128 };
const TEXT: Kind = Kind::Text { bytes_max: 320 };
const TEXTS: Kind = Kind::Texts { items_max: 256 };
#[rustfmt::skip]
const KUBECONFIG: Key = key("kube_config_file", Kind::Path, Absent("the pod's service account"),
    "Kubeconfig file for the cluster's API server. Read again every minute.");

#[rustfmt::skip]
const ATTESTED_KEYS: &[Key] = &[
    key("name", NAME, Required, "Name that the cluster's agents send; part of their SPIFFE IDs."),
    key("service_account_allow_list", TEXTS, Required, "Service accounts of agents, each as `NAMESPACE:NAME`."),
    key("audience", TEXTS, Absent("`[\"spire-server\"]`"), "A token needs one of these audiences. Empty: that of the API server."),
    KUBECONFIG,
    key("allowed_node_label_keys", TEXTS, Absent("none"), "Labels of the Kubernetes node that become selectors."),
    key("allowed_pod_label_keys", TEXTS, Absent("none"), "Labels of the agent's pod that become selectors."),
    key("use_pod_uid_for_agent_id", Kind::Bool, Absent("`false`"), "The agent's SPIFFE ID ends with `pod/POD_UID` instead of the Kubernetes node's UID."),
];

#[rustfmt::skip]
const REGISTRAR_KEYS: &[Key] = &[
    key("name", NAME, Required, "Name of the cluster, as for `k8s_psat`; part of the IDs of its entries."),
    KUBECONFIG,
    key("cluster_domain", TEXT, Absent("`\"cluster.local\"`"), "DNS domain of the cluster."),
    key("class_name", TEXT, Absent("resources without a class"), "Only custom resources with this `className` apply."),
    key("owner_label", NAME, Absent("none"), "Resources whose label `chancery/registrar` has this value apply, whatever their class. The Helm chart sets it."),
    key("enforce_departments", Kind::Bool, Absent("`true`, except for [exempt resources](guides/kubernetes.md#exempt-resources)"), "Writes no entry that breaks the [limits of its department](guides/kubernetes.md#departments). With `false`, such an entry only causes a warning."),
    key("privileged_ids", TEXTS, Absent("none"), "SPIFFE IDs with [the rights of `admin` or `downstream`](guides/kubernetes.md#admin-and-downstream) that custom resources may declare."),
    key("allowed_claims", TEXTS, Absent("none"), "[Claims](guides/claims.md#who-may-set-them) that custom resources may set, each as `NAME=VALUE`. A value may end with `*`."),
    key("allowed_subject_fields", TEXTS, Absent("none"), "Subject fields that custom resources may set, each as `TYPE=VALUE`. A value may end with `*`."),
    key("allowed_ip_ranges", TEXTS, Absent("none"), "IP addresses that custom resources may set, each as a range such as `10.1.0.0/16`."),
    key("watch_classless", Kind::Bool, Absent("`false`"), "Resources without a `className` apply too."),
    key("ignore_namespaces", TEXTS, Absent("`kube-system`, `kube-public`, `spire-system`"), "Pods get no entries if one of these regular expressions matches a part of the name of their namespace."),
    key("parent_id_template", Kind::Text { bytes_max: 4_096 }, Absent("the `k8s_psat` agent of the pod's Kubernetes node"), "Template of the parent ID of a pod's entries."),
];

#[rustfmt::skip]
const CONFIG_MAP_KEYS: &[Key] = &[
    key("name", TEXT, Required, "`NAMESPACE/NAME` of the ConfigMap. If it is missing, the leader creates it, which needs the verb `create` besides `patch`."),
    key("key", TEXT, Absent("`\"bundle.crt\"`"), "Its key for the root certificates, in PEM."),
    KUBECONFIG,
];

impl Kubernetes {
    /// Problems of the credentials.
    pub(super) fn check_files(&self) -> Vec<Problem> {
        let files = (self
            .attested_clusters
            .iter()
            .map(|c| (ATTESTED, &c.kube_config_file)))
        .chain(self.registrars.iter().map(|r| (REGISTRARS, &r.kubeconfig)))
        .chain(
            self.bundle_config_maps
                .iter()
                .map(|m| (CONFIG_MAPS, &m.kubeconfig)),
        )
        .chain(
            self.stateful_set
                .iter()
                .map(|s| ("kubernetes.stateful_set", &s.kubeconfig)),
        );
        let problems = files.filter_map(|(key, file)| {
            let error = ApiServer::check(file.as_deref()).err()?;
            Some(Problem::new(key, error.to_string()))
        });
        problems.collect()
    }
}

#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile, trust_domain: Option<&TrustDomain>, own: Option<&HostPort>, cluster: &Cluster) -> (Kubernetes, Option<Istio>) {
    let attested_clusters: Vec<ClusterSettings> = file.or(ATTESTED, tables(CLUSTERS_MAX, ATTESTED_KEYS), "[]",
        "Kubernetes clusters whose agents [attest by service account tokens](reference/node-attestation.md#k8s_psat).");
    file.check(ATTESTED, check_names(attested_clusters.iter().map(|cluster| &cluster.name)));
    file.check(ATTESTED, attested_clusters.iter().try_for_each(check_accounts));

    let registrars = file.or(REGISTRARS, tables(CLUSTERS_MAX, REGISTRAR_KEYS), "[]",
        "Kubernetes clusters whose pods get [entries from custom resources](guides/kubernetes.md#the-registrar). Must be the same on every server, because the leader runs the registrars.");
    let registrars = registrars.into_iter().filter_map(|raw| file.check(REGISTRARS, Settings::new(raw, trust_domain?)));
    let registrars: Vec<_> = registrars.collect();
    file.check(REGISTRARS, check_names(registrars.iter().map(|registrar| &registrar.name)));

    let maps = file.or(CONFIG_MAPS, tables(CLUSTERS_MAX, CONFIG_MAP_KEYS), "[]",
        "ConfigMaps to which the leader writes the trust bundle, for agents that start.");
    let bundle_config_maps: Vec<_> = maps.into_iter().filter_map(|raw: RawConfigMap| Some(BundleConfigMap {
        path: file.check(CONFIG_MAPS, object_path(Resource::v1("", "configmaps"), &raw.name))?,
        key: raw.key.unwrap_or_else(|| "bundle.crt".into()),
        kubeconfig: raw.kube_config_file,
    })).collect();
    let sync_time = file.or("kubernetes.bundle_sync_time", duration(Duration::ZERO, Duration::from_secs(SYNC_SECONDS_MAX.into())), "\"100s\"",
        "A new root [waits this long](runbooks/rotate-an-authority.md#kubelets) before it signs, so that kubelets can update these ConfigMaps, and those of an Istio mesh, in pods.");

    let name = file.optional(STATEFUL_SET, text(320), "none",
        "`NAMESPACE/NAME` of the StatefulSet that runs the servers. [Its pods join the cluster](reference/helm-chart.md#members-and-volumes), without tokens.");
    let kubeconfig = file.optional("kubernetes.stateful_set.kube_config_file", path(), "the pod's service account", KUBECONFIG.meaning);
    let claim = file.optional(CLAIM, text(320), "none", "`NAMESPACE/NAME` of this server's PersistentVolumeClaim. The server annotates it, so that Argo CD does not delete it.");
    let claim_path = claim.and_then(|name| file.check(CLAIM, object_path(Resource::v1("", "persistentvolumeclaims"), &name)));
    let stateful_set = name.and_then(|name| file.check(STATEFUL_SET, stateful_set(&name, claim_path, kubeconfig, own?, cluster)));

    let istio = Istio::read(file, &registrars);
    let has_config_maps = !bundle_config_maps.is_empty() || istio.is_some();
    let bundle_sync_seconds = if has_config_maps { u32::try_from(sync_time.as_secs()).unwrap_or(SYNC_SECONDS_MAX) } else { 0 };
    (Kubernetes { attested_clusters, registrars, bundle_config_maps, bundle_sync_seconds, stateful_set }, istio)
}

fn stateful_set(
    name: &str,
    claim_path: Option<String>,
    kubeconfig: Option<PathBuf>,
    own: &HostPort,
    cluster: &Cluster,
) -> Result<StatefulSet, String> {
    let path = object_path(Resource::v1("apps", "statefulsets"), name)?;
    // A single listed pod would found a second cluster after it lost its volume.
    if cluster.peers.len() < 3 {
        return Err("needs the first three pods in cluster.peers".into());
    }
    let name = name.rsplit('/').next().unwrap_or_default();
    let addresses = PodAddresses::new(name, &own.to_string()).ok_or_else(|| {
        format!(
            "needs the pod's DNS name in peer.advertise, such as {name}-0.SERVICE:8082, not {own}"
        )
    })?;
    Ok(StatefulSet {
        path,
        claim_path,
        addresses,
        kubeconfig,
    })
}

fn object_path(resource: Resource, name: &str) -> Result<String, String> {
    let (namespace, name) = name
        .split_once('/')
        .ok_or_else(|| format!("{name:?} is not NAMESPACE/NAME"))?;
    resource
        .object(Some(namespace), name)
        .map_err(|error| error.to_string())
}

/// Names of clusters become parts of SPIFFE IDs and entry IDs.
fn check_names<'a>(names: impl Iterator<Item = &'a String>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for name in names {
        if name.starts_with('.')
            || !name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        {
            return Err(format!(
                "name {name:?} may contain only letters, digits and . _ -, and not begin with a dot"
            ));
        }
        if !seen.insert(name) {
            return Err(format!("has the name {name:?} twice"));
        }
    }
    Ok(())
}

fn check_accounts(cluster: &ClusterSettings) -> Result<(), String> {
    let ClusterSettings {
        name,
        service_account_allow_list: accounts,
        ..
    } = cluster;
    if accounts.is_empty() {
        return Err(format!(
            "cluster {name:?} configuration must have at least one service account allowed"
        ));
    }
    match accounts
        .iter()
        .find(|account| account.split(':').count() != 2)
    {
        Some(account) => Err(format!(
            "cluster {name:?}: service account {account:?} is not NAMESPACE:NAME"
        )),
        None => Ok(()),
    }
}
