//! Settings of the registrar for one Kubernetes cluster.

use std::collections::BTreeSet;
use std::path::PathBuf;

use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_raft_store::model::Allowance;
use chancery_template::PodTemplate;
use kube::api::DynamicObject;
use regex::RegexSet;
use serde::Deserialize;

use crate::objects::class_name;

/// The agent of the pod's node, attested by `k8s_psat`.
const PARENT_ID: &str =
    "spiffe://{{ .TrustDomain }}/spire/agent/k8s_psat/{{ .ClusterName }}/{{ .NodeMeta.UID }}";
const IGNORED: [&str; 3] = ["kube-system", "kube-public", "spire-system"];
/// The label by which a resource belongs to a registrar, whatever its class.
const OWNER_LABEL: &str = "chancery/registrar";
/// The class that the Helm chart gives to a resource before it deletes it.
const REMOVED_CLASS: &str = "removed-from-values";

/// The parent of the entries of a node's pods, without a `parent_id_template`.
pub fn default_parent_path(cluster: &str, node_uid: &str) -> String {
    format!("/spire/agent/k8s_psat/{cluster}/{node_uid}")
}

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
    enforce_departments: Option<bool>,
    privileged_ids: Vec<String>,
    allowed_claims: Vec<String>,
    allowed_subject_fields: Vec<String>,
    allowed_ip_ranges: Vec<String>,
    owner_label: Option<String>,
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
    pub(crate) enforcement: Enforcement,
    /// Paths that resources may declare with the rights of `admin` or `downstream`.
    pub(crate) privileged_paths: BTreeSet<String>,
    /// The claims, subject fields and IP addresses that resources may set.
    pub(crate) allowance: Allowance,
    /// Paths in the server's `admin_ids`.
    pub(crate) admin_paths: BTreeSet<String>,
    owner_label: Option<String>,
    class_name: String,
    watch_classless: bool,
    ignored: Patterns,
}

/// Which resources must keep the limits of departments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Enforcement {
    None,
    /// All but [exempt ones](crate::custom).
    NewResources,
    All,
}

/// Whose a custom resource is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    This,
    OtherClass,
    Nobody,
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
        let path = |text: &String| {
            let id = SpiffeId::parse(text);
            id.and_then(|id| {
                id.require_member(trust_domain)
                    .map(|()| id.path().to_owned())
            })
            .map_err(|error| format!("privileged_ids: {text:?}: {error}"))
        };
        Ok(Self {
            privileged_paths: raw
                .privileged_ids
                .iter()
                .map(path)
                .collect::<Result<_, _>>()?,
            allowance: Allowance::parse(
                &raw.allowed_claims,
                &raw.allowed_subject_fields,
                &raw.allowed_ip_ranges,
            )?,
            admin_paths: BTreeSet::new(),
            owner_label: raw.owner_label,
            name: raw.name,
            kubeconfig: raw.kube_config_file,
            trust_domain: trust_domain.clone(),
            cluster_domain: raw.cluster_domain.unwrap_or_else(|| "cluster.local".into()),
            parent_id: parent_id.map_err(|error| format!("parent_id_template: {error}"))?,
            class_name: raw.class_name,
            enforcement: match raw.enforce_departments {
                Some(false) => Enforcement::None,
                None => Enforcement::NewResources,
                Some(true) => Enforcement::All,
            },
            watch_classless: raw.watch_classless,
            ignored: Patterns(ignored.map_err(|error| format!("ignore_namespaces: {error}"))?),
        })
    }

    /// Whether the entries of pods have the parent [`default_parent_path`].
    pub fn has_default_parent(&self) -> bool {
        PodTemplate::parse(PARENT_ID).is_ok_and(|default| default == self.parent_id)
    }

    /// Takes note of the server's `admin_ids`, which a reload can change.
    pub fn set_admin_ids(&mut self, ids: &[SpiffeId]) {
        let own = ids.iter().filter(|id| id.is_member_of(&self.trust_domain));
        self.admin_paths = own.map(|id| id.path().to_owned()).collect();
    }

    pub(crate) fn owner_of(&self, resource: &DynamicObject) -> Owner {
        let mut labels = resource.metadata.labels.iter();
        let label = labels.find_map(|labels| labels.get(OWNER_LABEL));
        match class_name(resource) {
            REMOVED_CLASS => Owner::Nobody,
            class if class == self.class_name => Owner::This,
            "" if self.watch_classless => Owner::This,
            _ if label.is_some() && label == self.owner_label.as_ref() => Owner::This,
            _ => Owner::OtherClass,
        }
    }

    pub(crate) fn ignores(&self, namespace: &str) -> bool {
        self.ignored.0.is_match(namespace)
    }
}
