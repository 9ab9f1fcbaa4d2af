//! `[istio]` in the server's configuration.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use chancery_config::WhenAbsent::{Absent, Required};
use chancery_config::{ConfigFile, Key, Kind, Problem, bind, duration, key, path, tables, texts};
use chancery_identity::dns;
use chancery_issuance::authority::proxies::SECONDS_MAX;
use chancery_kubernetes::is_name;
use chancery_registrar::Settings as Registrar;
use serde::Deserialize;

/// Shortest lifetime in seconds. ztunnel renews halfway between both dates of a certificate, and the first is backdated.
pub(crate) const SECONDS_MIN: u32 = 15;

const ADDRESS: &str = "istio.address";
const DNS_NAMES: &str = "istio.dns_names";
const EXTRA_ROOTS: &str = "istio.extra_roots_file";
const CLUSTERS: &str = "istio.clusters";
const NAMES_MAX: usize = 32;
const NAME: Kind = Kind::Text { bytes_max: 253 };
const NAMES: Kind = Kind::Texts {
    items_max: NAMES_MAX,
};

#[rustfmt::skip]
const CLUSTER_KEYS: &[Key] = &[
    key("registrar", NAME, Required, "A name in `kubernetes.registrars`. Its entries decide, and its `kube_config_file` applies."),
    key("cluster_id", NAME, Absent("`\"Kubernetes\"`"), "Istio's name of the cluster, which proxies send in the header `clusterid`."),
    key("audience", NAME, Absent("`\"istio-ca\"`"), "Audience of the proxies' tokens."),
    key("node_proxies", NAMES, Absent("none"), "Service accounts of ztunnel, each as `NAMESPACE:NAME`. Their pods get the identities of all pods on their node."),
    key("istiod_namespace", NAME, Absent("`\"istio-system\"`"), "Namespace of istiod, and of the Secret `istiod-tls`."),
    key("istiod_dns_names", NAMES, Absent("`istiod.NAMESPACE.svc`"), "DNS names in istiod's certificate."),
    key("root_namespace", NAME, Absent("`istiod_namespace`"), "Istio's `meshConfig.rootNamespace`, which gets the policy with the [locks](guides/kubernetes/istio.md#locks)."),
    key("namespace_selector", Kind::Text { bytes_max: 2_048 }, Absent("all namespaces"), "Label selector, as for `kubectl`, of the namespaces that get the ConfigMap `istio-ca-root-cert`. That of istiod always gets it."),
    key("publish", Kind::Bool, Absent("`true`"), "The leader writes these ConfigMaps, the Secret and the policy."),
];

/// The meshes of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// `None` if this server does not answer proxies.
    pub address: Option<SocketAddr>,
    /// Names in the certificate of that port.
    pub dns_names: Vec<String>,
    /// Longest lifetime of a proxy's certificate, in seconds.
    pub max_ttl: u32,
    /// Further roots for the proxies.
    pub extra_roots_file: Option<PathBuf>,
    /// At least one.
    pub clusters: Vec<ClusterSettings>,
}

/// The mesh of one Kubernetes cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Name of its registrar.
    pub name: String,
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) cluster_id: String,
    pub(crate) audience: String,
    /// `NAMESPACE:NAME`.
    pub(crate) node_proxies: Vec<String>,
    pub(crate) istiod_namespace: String,
    pub(crate) istiod_dns_names: Vec<String>,
    pub(crate) root_namespace: String,
    pub(crate) namespace_selector: Option<String>,
    pub(crate) publish: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawCluster {
    registrar: String,
    cluster_id: Option<String>,
    audience: Option<String>,
    node_proxies: Vec<String>,
    istiod_namespace: Option<String>,
    istiod_dns_names: Option<Vec<String>>,
    root_namespace: Option<String>,
    namespace_selector: Option<String>,
    publish: Option<bool>,
}

impl Settings {
    /// Reads the section. `None` if it has no cluster.
    #[rustfmt::skip]
    pub fn read(file: &mut ConfigFile, registrars: &[Registrar]) -> Option<Self> {
        let seconds = |count: u32| Duration::from_secs(count.into());
        let address = file.optional(ADDRESS, bind(), "no listener",
            "Address at which the proxies of an [Istio mesh](guides/kubernetes/istio.md) get their certificates.");
        let dns_names: Vec<String> = file.or(DNS_NAMES, texts(NAMES_MAX), "[]",
            "DNS names in the certificate of that listener. Istio's `global.caAddress` must have one of them.");
        let max_ttl = file.or("istio.max_ttl", duration(seconds(SECONDS_MIN), seconds(SECONDS_MAX)), "\"1h\"",
            "Longest lifetime of a proxy's certificate. A new root waits this long before it signs, and a proxy outlasts an outage of the servers for at least half of its certificate's lifetime.");
        let extra_roots_file = file.optional(EXTRA_ROOTS, path(), "none",
            "PEM file with the roots of the mesh's earlier CA. Only the proxies receive them; they never enter the trust bundle.");
        let raw: Vec<RawCluster> = file.or(CLUSTERS, tables(256, CLUSTER_KEYS), "[]",
            "Kubernetes clusters whose mesh has this cluster as its CA.");
        if raw.is_empty() {
            if address.is_some() || !dns_names.is_empty() || extra_roots_file.is_some() {
                file.needed(CLUSTERS, None::<()>, "is required with the other keys of [istio]");
            }
            return None;
        }
        if !file.has_problem(DNS_NAMES) {
            file.check(DNS_NAMES, check_dns_names(&dns_names));
        }
        let clusters = raw.into_iter().filter_map(|raw| file.check(CLUSTERS, ClusterSettings::new(raw, registrars)));
        let clusters: Vec<_> = clusters.collect();
        file.check(CLUSTERS, check_unique("registrar", clusters.iter().map(|cluster| &cluster.name)));
        file.check(CLUSTERS, check_unique("cluster_id", clusters.iter().map(|cluster| &cluster.cluster_id)));
        let max_ttl = u32::try_from(max_ttl.as_secs()).unwrap_or(SECONDS_MAX);
        Some(Self { address, dns_names, max_ttl, extra_roots_file, clusters })
    }

    /// The certificates in `extra_roots_file`, as DER.
    ///
    /// # Errors
    /// The file cannot be read, is invalid, or can be changed by other users.
    pub fn read_extra_roots(&self) -> Result<Vec<Vec<u8>>, Problem> {
        let Some(path) = &self.extra_roots_file else {
            return Ok(Vec::new());
        };
        let roots = chancery_tls::roots_file::read_chain(path)
            .map_err(|error| Problem::new(EXTRA_ROOTS, format!("{}: {error}", path.display())))?;
        Ok(roots.iter().map(|root| root.der().to_vec()).collect())
    }
}

impl ClusterSettings {
    fn new(raw: RawCluster, registrars: &[Registrar]) -> Result<Self, String> {
        let name = raw.registrar;
        let registrar = registrars
            .iter()
            .find(|registrar| registrar.name == name)
            .ok_or_else(|| format!("registrar: {name:?} is not in kubernetes.registrars"))?;
        let is_account = |text: &str| {
            text.split_once(':')
                .is_some_and(|(namespace, name)| is_name(namespace) && is_name(name))
        };
        if let Some(account) = raw.node_proxies.iter().find(|text| !is_account(text)) {
            return Err(format!("node_proxies: {account:?} is not NAMESPACE:NAME"));
        }
        if !raw.node_proxies.is_empty() && !registrar.has_default_parent() {
            return Err(format!(
                "node_proxies: needs the default parent_id_template in the registrar {name:?}, because the parent shows the node of a pod"
            ));
        }
        let istiod_namespace = raw
            .istiod_namespace
            .unwrap_or_else(|| "istio-system".into());
        let root_namespace = raw
            .root_namespace
            .unwrap_or_else(|| istiod_namespace.clone());
        for (key, name) in [
            ("istiod_namespace", &istiod_namespace),
            ("root_namespace", &root_namespace),
        ] {
            if !is_name(name) {
                return Err(format!("{key}: {name:?} is not the name of a namespace"));
            }
        }
        let istiod_dns_names = raw
            .istiod_dns_names
            .unwrap_or_else(|| vec![format!("istiod.{istiod_namespace}.svc")]);
        check_dns_names(&istiod_dns_names).map_err(|why| format!("istiod_dns_names: {why}"))?;
        let audience = raw.audience.unwrap_or_else(|| "istio-ca".into());
        if audience.is_empty() {
            return Err("audience: must not be empty".into());
        }
        Ok(Self {
            name,
            kubeconfig: registrar.kubeconfig.clone(),
            cluster_id: raw.cluster_id.unwrap_or_else(|| "Kubernetes".into()),
            audience,
            node_proxies: raw.node_proxies,
            istiod_namespace,
            istiod_dns_names,
            root_namespace,
            namespace_selector: raw.namespace_selector,
            publish: raw.publish.unwrap_or(true),
        })
    }
}

/// Checks that the cluster of a department with this prefix can serve a mesh. An isolated department has no prefix.
///
/// # Errors
/// Why it cannot.
pub fn check_department(prefix: &str) -> Result<(), String> {
    match prefix.is_empty() || prefix.strip_prefix("/ns/").is_some_and(is_name) {
        true => Ok(()),
        false => Err(format!(
            "Istio's proxies request IDs with the path /ns/NAMESPACE/sa/ACCOUNT, but this department may issue only below {prefix}; \
             use an isolated department, or one with the prefix /ns/NAMESPACE"
        )),
    }
}

fn check_dns_names(names: &[String]) -> Result<(), String> {
    if names.is_empty() {
        return Err("needs at least one name".into());
    }
    for name in names {
        dns::validate(name).map_err(|error| format!("{name:?}: {error}"))?;
        if name.contains('*') {
            return Err(format!("{name:?}: must not have a wildcard"));
        }
    }
    check_unique("name", names.iter())
}

fn check_unique<'a>(what: &str, mut names: impl Iterator<Item = &'a String>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match names.find(|name| !seen.insert(*name)) {
        Some(name) => Err(format!("has the {what} {name:?} twice")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_department_needs_no_prefix_or_that_of_a_namespace() {
        let prefixes = [
            "",
            "/ns/shop",
            "/shop",
            "/ns",
            "/ns/",
            "/ns/shop/sa",
            "/a/ns/b",
        ];
        assert_eq!(
            prefixes.map(|prefix| check_department(prefix).is_ok()),
            [true, true, false, false, false, false, false]
        );
    }
}
