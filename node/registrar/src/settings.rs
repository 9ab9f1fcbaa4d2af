//! Settings of the registrar for one Kubernetes cluster.

use std::path::PathBuf;

use chancery_identity::id::TrustDomain;
use chancery_template::PodTemplate;
use regex::RegexSet;
use serde::Deserialize;

/// The agent of the pod's node, attested by `k8s_psat`.
const PARENT_ID: &str =
    "spiffe://{{ .TrustDomain }}/spire/agent/k8s_psat/{{ .ClusterName }}/{{ .NodeMeta.UID }}";
const IGNORED: [&str; 3] = ["kube-system", "kube-public", "spire-system"];

/// A table of `kubernetes.registrars`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RawSettings {
    pub(crate) name: String,
    kube_config_file: Option<PathBuf>,
    cluster_domain: Option<String>,
    class_name: String,
    watch_classless: bool,
    ignore_namespaces: Option<Vec<String>>,
    parent_id_template: Option<String>,
    enforce_departments: bool,
}

/// Checked settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Name of the Kubernetes cluster.
    pub name: String,
    /// `None`: the service account of this pod.
    pub kubeconfig: Option<PathBuf>,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) cluster_domain: String,
    pub(crate) parent_id: PodTemplate,
    pub(crate) enforces_departments: bool,
    class_name: String,
    watch_classless: bool,
    ignored: Patterns,
}

#[derive(Debug, Clone)]
struct Patterns(RegexSet);

impl PartialEq for Patterns {
    fn eq(&self, other: &Self) -> bool {
        self.0.patterns() == other.0.patterns()
    }
}

impl Eq for Patterns {}

impl Settings {
    /// Checks a table of the configuration.
    ///
    /// # Errors
    /// The key that is invalid, and why.
    pub fn new(raw: RawSettings, trust_domain: &TrustDomain) -> Result<Self, String> {
        let ignored = raw
            .ignore_namespaces
            .unwrap_or_else(|| IGNORED.map(String::from).into());
        let ignored = RegexSet::new(ignored);
        let parent_id = PodTemplate::parse(raw.parent_id_template.as_deref().unwrap_or(PARENT_ID));
        Ok(Self {
            name: raw.name,
            kubeconfig: raw.kube_config_file,
            trust_domain: trust_domain.clone(),
            cluster_domain: raw.cluster_domain.unwrap_or_else(|| "cluster.local".into()),
            parent_id: parent_id.map_err(|error| format!("parent_id_template: {error}"))?,
            class_name: raw.class_name,
            enforces_departments: raw.enforce_departments,
            watch_classless: raw.watch_classless,
            ignored: Patterns(ignored.map_err(|error| format!("ignore_namespaces: {error}"))?),
        })
    }

    pub(crate) fn handles_class(&self, class: &str) -> bool {
        class == self.class_name || class.is_empty() && self.watch_classless
    }

    pub(crate) fn ignores(&self, namespace: &str) -> bool {
        self.ignored.0.is_match(namespace)
    }
}
