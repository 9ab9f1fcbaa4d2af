//! The kinds of objects that the registrar watches, and what it keeps of them.

use std::collections::{BTreeMap, BTreeSet};

use chancery_kubernetes::Resource;
use kube::api::DynamicObject;
use serde_json::{Value, json};

pub(crate) type Labels = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Namespace,
    Node,
    Pod,
    EndpointSlice,
    ClusterSpiffeId,
    ClusterStaticEntry,
    ClusterFederatedTrustDomain,
}

impl Kind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Namespace,
        Self::Node,
        Self::Pod,
        Self::EndpointSlice,
        Self::ClusterSpiffeId,
        Self::ClusterStaticEntry,
        Self::ClusterFederatedTrustDomain,
    ];

    /// The `kind` of its objects.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Namespace => "Namespace",
            Self::Node => "Node",
            Self::Pod => "Pod",
            Self::EndpointSlice => "EndpointSlice",
            Self::ClusterSpiffeId => "ClusterSPIFFEID",
            Self::ClusterStaticEntry => "ClusterStaticEntry",
            Self::ClusterFederatedTrustDomain => "ClusterFederatedTrustDomain",
        }
    }

    pub(crate) fn resource(self) -> Resource {
        let custom = |plural| Resource {
            group: "spire.spiffe.io",
            version: "v1alpha1",
            plural,
        };
        match self {
            Self::Namespace => Resource::NAMESPACES,
            Self::Node => Resource::NODES,
            Self::Pod => Resource::PODS,
            Self::EndpointSlice => Resource::v1("discovery.k8s.io", "endpointslices"),
            Self::ClusterSpiffeId => custom("clusterspiffeids"),
            Self::ClusterStaticEntry => custom("clusterstaticentries"),
            Self::ClusterFederatedTrustDomain => custom("clusterfederatedtrustdomains"),
        }
    }
}

/// Identifies an object among those of its kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// Empty for objects of the whole cluster.
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Key {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    pub(crate) fn of(object: &DynamicObject) -> Self {
        let metadata = &object.metadata;
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
        }
    }
}

/// A custom resource. If two declare the same, the one that sorts first applies: the older one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// Unix seconds.
    pub(crate) created: i64,
    pub(crate) uid: String,
    pub(crate) kind: Kind,
    pub(crate) name: String,
}

impl Origin {
    pub(crate) fn of(kind: Kind, object: &DynamicObject) -> Self {
        let metadata = &object.metadata;
        Self {
            created: metadata
                .creation_timestamp
                .as_ref()
                .map_or(0, |time| time.0.as_second()),
            uid: metadata.uid.clone().unwrap_or_default(),
            kind,
            name: Key::of(object).name,
        }
    }
}

/// A pod that is scheduled and has not terminated.
#[derive(Debug, PartialEq)]
pub(crate) struct Pod {
    pub(crate) uid: String,
    pub(crate) node: String,
    pub(crate) labels: Labels,
    /// [`template_data`] as text, which takes a tenth of the memory.
    pub(crate) json: Box<str>,
}

impl Pod {
    pub(crate) fn of(object: &DynamicObject) -> Option<Self> {
        if matches!(
            object.data["status"]["phase"].as_str(),
            Some("Succeeded" | "Failed")
        ) {
            return None;
        }
        Some(Self {
            uid: object.metadata.uid.clone()?,
            node: object.data["spec"]["nodeName"].as_str()?.to_owned(),
            labels: labels(object),
            json: template_data(object).to_string().into(),
        })
    }
}

/// Pods behind a service.
#[derive(Debug, PartialEq)]
pub(crate) struct EndpointSlice {
    pub(crate) service: String,
    /// Names and UIDs.
    pub(crate) pods: BTreeSet<(String, String)>,
}

impl EndpointSlice {
    pub(crate) fn of(object: &DynamicObject) -> Option<Self> {
        let pods = object.data["endpoints"]
            .as_array()?
            .iter()
            .filter_map(|endpoint| {
                let field = |name: &str| endpoint["targetRef"][name].as_str().map(str::to_owned);
                field("name").zip(field("uid"))
            });
        Some(Self {
            service: labels(object).remove("kubernetes.io/service-name")?,
            pods: pods.collect(),
        })
    }
}

pub(crate) fn labels(object: &DynamicObject) -> Labels {
    object.metadata.labels.clone().unwrap_or_default()
}

pub(crate) fn class_name(object: &DynamicObject) -> &str {
    object.data["spec"]["className"]
        .as_str()
        .unwrap_or_default()
}

/// What templates can read of a pod or a node. It stays the same when only the status changes.
pub(crate) fn template_data(object: &DynamicObject) -> Value {
    let mut metadata = object.metadata.clone();
    (metadata.managed_fields, metadata.resource_version) = (None, None);
    json!({"metadata": metadata, "spec": object.data["spec"]})
}
