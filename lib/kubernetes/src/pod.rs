//! The fields of a pod that attestation uses, and the selectors of the `k8s` workload attestor.

#![allow(missing_docs, reason = "fields are those of the Kubernetes API")]

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// A list of objects. The kubelet returns `null` for an empty one.
#[derive(Debug, Deserialize)]
pub struct List<T> {
    items: Option<Vec<T>>,
}

impl<T> List<T> {
    pub fn into_items(self) -> Vec<T> {
        self.items.unwrap_or_default()
    }
}

/// A node, a namespace or another object of which only the metadata matters.
#[derive(Debug, Deserialize)]
pub struct AnyObject {
    pub metadata: Metadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    pub(crate) owner_references: Vec<Owner>,
    annotations: Option<Annotations>,
}

#[derive(Debug, Deserialize)]
struct Annotations {
    #[serde(rename = "kubernetes.io/config.mirror")]
    mirror_of: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Owner {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) controller: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub metadata: Metadata,
    pub spec: PodSpec,
    pub status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodSpec {
    pub node_name: String,
    pub service_account_name: String,
    ephemeral_containers: Vec<serde::de::IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodStatus {
    pub phase: String,
    #[serde(rename = "hostIP")]
    pub host_ip: String,
    container_statuses: Vec<Container>,
    init_container_statuses: Vec<Container>,
    ephemeral_container_statuses: Vec<Container>,
}

/// The status of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Container {
    pub name: String,
    image: String,
    #[serde(rename = "imageID")]
    image_id: String,
    /// `RUNTIME://ID`; empty until the container has started.
    #[serde(rename = "containerID")]
    url: String,
}

impl Pod {
    /// The UID of the static pod that this pod stands for in the API server.
    pub fn mirror_of(&self) -> Option<&String> {
        self.metadata.annotations.as_ref()?.mirror_of.as_ref()
    }

    /// Ordinary and init containers.
    pub fn containers(&self) -> impl Iterator<Item = &Container> {
        let ordinary = self.status.container_statuses.iter();
        ordinary.chain(&self.status.init_container_statuses)
    }

    /// The container with this ID of its runtime, also if it is ephemeral.
    pub fn container(&self, id: &str) -> Option<&Container> {
        self.containers()
            .chain(&self.status.ephemeral_container_statuses)
            .find(|container| container.has_id(id))
    }

    /// Whether the container with this ID is ephemeral, like those of `kubectl debug`. `None` while the status
    /// names neither this container nor all ephemeral ones.
    pub fn is_ephemeral(&self, id: &str) -> Option<bool> {
        let ephemeral = &self.status.ephemeral_container_statuses;
        let started = ephemeral.iter().filter(|c| !c.url.is_empty()).count();
        let is_known =
            self.container(id).is_some() || started >= self.spec.ephemeral_containers.len();
        is_known.then(|| ephemeral.iter().any(|container| container.has_id(id)))
    }

    /// Values of the selectors of type `k8s`, as SPIRE's agent spells them.
    pub fn selectors(
        &self,
        container: Option<&Container>,
        namespace_labels: &BTreeMap<String, String>,
    ) -> BTreeSet<String> {
        let Self {
            metadata,
            spec,
            status,
        } = self;
        let mut values = BTreeSet::from([
            format!("ns:{}", metadata.namespace),
            format!("pod-name:{}", metadata.name),
            format!("pod-uid:{}", metadata.uid),
            format!("sa:{}", spec.service_account_name),
            format!("node-name:{}", spec.node_name),
        ]);
        for (name, containers) in [
            ("pod-image", &status.container_statuses),
            ("pod-init-image", &status.init_container_statuses),
        ] {
            values.insert(format!("{name}-count:{}", containers.len()));
            values.extend(containers.iter().flat_map(|c| c.images(name)));
        }
        for (name, labels) in [
            ("pod-label", &metadata.labels),
            ("ns-label", namespace_labels),
        ] {
            values.extend(
                labels
                    .iter()
                    .map(|(key, value)| format!("{name}:{key}:{value}")),
            );
        }
        for Owner {
            kind, name, uid, ..
        } in &metadata.owner_references
        {
            values.insert(format!("pod-owner:{kind}:{name}"));
            values.insert(format!("pod-owner-uid:{kind}:{uid}"));
        }
        if let Some(container) = container {
            values.insert(format!("container-name:{}", container.name));
            values.extend(container.images("container-image"));
        }
        values
    }
}

impl Container {
    fn has_id(&self, id: &str) -> bool {
        self.url.split_once("://").is_some_and(|(_, own)| own == id)
    }

    /// The image by tag and by digest.
    fn images(&self, selector: &str) -> [String; 2] {
        [&self.image, &self.image_id].map(|image| format!("{selector}:{image}"))
    }
}
