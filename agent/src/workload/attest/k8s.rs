//! The `k8s` workload attestor: the cgroups of a process name its container, and the kubelet or the
//! API server describes the pod of that container.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_identity::selector::Selector;
use chancery_kubernetes::cgroup::{self, ContainerRef};
use chancery_kubernetes::kubelet::Kubelet;
use chancery_kubernetes::pod::{AnyObject, List, Pod};
use chancery_kubernetes::{ApiServer, Error, Resource};

use super::cached::Cached;
use super::{AttestError, Caller};

/// Shortest time between two requests for the labels of a namespace.
const NAMESPACE_INTERVAL: Duration = Duration::from_secs(5);

type Labels = BTreeMap<String, String>;

/// `[workload_attestor.k8s]`.
#[derive(Debug, Clone)]
pub(crate) struct K8sSettings {
    pub(crate) source: PodSource,
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) attempts_max: u32,
    pub(crate) interval: Duration,
    pub(crate) has_container_selectors: bool,
    pub(crate) has_namespace_labels: bool,
    pub(crate) attests_ephemeral_containers: bool,
}

/// Where the pods of this node are read.
#[derive(Debug, Clone)]
pub(crate) enum PodSource {
    Kubelet(Kubelet),
    ApiServer { node_name: String },
}

/// Why a process in a pod has no selectors.
#[derive(Debug, thiserror::Error)]
pub(crate) enum K8sError {
    #[error(transparent)]
    Cgroups(#[from] cgroup::Ambiguous),
    #[error("cannot list the pods of this node: {0}")]
    Pods(Error),
    #[error("cannot read the labels of the pod's namespace: {0}")]
    Namespace(Error),
    #[error(
        "no selectors found after max poll attempts: no pod of this node has the container {0}"
    )]
    NotFound(String),
    #[error(
        "container {0} is ephemeral, so it does not get its pod's identity; to allow that, set \
         workload_attestor.k8s.attest_ephemeral_containers"
    )]
    Ephemeral(String),
}

impl K8sSettings {
    /// Checks the files with credentials.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if let PodSource::Kubelet(kubelet) = &self.source {
            kubelet.check()?;
            if !self.has_namespace_labels {
                return Ok(());
            }
        }
        ApiServer::check(self.kubeconfig.as_deref())
    }
}

pub(crate) struct K8s {
    settings: K8sSettings,
    /// The cgroups of the agent.
    own: String,
    api: ApiServer,
    pods: Arc<Cached<Vec<Pod>>>,
    namespaces: Mutex<BTreeMap<String, Arc<Cached<Labels>>>>,
}

impl K8s {
    pub(crate) fn new(settings: K8sSettings) -> Self {
        Self {
            own: super::own_cgroups(),
            api: ApiServer::new(settings.kubeconfig.clone()),
            pods: Cached::new(settings.interval),
            namespaces: Mutex::default(),
            settings,
        }
    }

    /// No selectors for a process outside pods.
    pub(super) async fn attest(&self, caller: &Caller) -> Result<Vec<Selector>, AttestError> {
        let cgroups = caller.read_proc("cgroup")?;
        let container = cgroup::container(&cgroups, &self.own);
        let Some(container) = container.map_err(K8sError::from)? else {
            super::report_layout("k8s", cgroup::unknown_layout(&cgroups));
            return Ok(Vec::new());
        };
        let values = self.wait_for_selectors(&container).await?.into_iter();
        Ok(values
            .flat_map(|value| Selector::new("k8s", value))
            .collect())
    }

    /// A container runs before the status of its pod names it.
    async fn wait_for_selectors(
        &self,
        container: &ContainerRef,
    ) -> Result<BTreeSet<String>, K8sError> {
        for _ in 1..self.settings.attempts_max {
            if let decided @ (Ok(_) | Err(K8sError::Ephemeral(_))) = self.selectors(container).await
            {
                return decided;
            }
            tokio::time::sleep(self.settings.interval).await;
        }
        self.selectors(container).await
    }

    async fn selectors(&self, container: &ContainerRef) -> Result<BTreeSet<String>, K8sError> {
        let needs_status = self.settings.has_container_selectors;
        let is_its_pod = |pod: &Pod| match &container.pod_uid {
            Some(uid) if *uid == pod.metadata.uid && !needs_status => true,
            Some(uid) if *uid != pod.metadata.uid && pod.mirror_of() != Some(uid) => false,
            // Anybody who creates a pod can call it a mirror pod. Only the kubelet writes its status.
            _ => pod.container(&container.id).is_some(),
        };
        let pods = self.pods(|pods| pods.iter().any(is_its_pod));
        let pods = pods.await.map_err(K8sError::Pods)?;
        let pod = pods.iter().find(|pod| is_its_pod(pod));
        let pod = pod.ok_or_else(|| K8sError::NotFound(container.id.clone()))?;
        // The right to debug a pod is not the right to its identity.
        if !self.settings.attests_ephemeral_containers {
            match pod.is_ephemeral(&container.id) {
                Some(false) => {}
                Some(true) => return Err(K8sError::Ephemeral(container.id.clone())),
                None => return Err(K8sError::NotFound(container.id.clone())),
            }
        }
        let labels = self.namespace_labels(&pod.metadata.namespace).await;
        let labels = labels.map_err(K8sError::Namespace)?;
        Ok(pod.selectors(
            pod.container(&container.id).filter(|_| needs_status),
            &labels,
        ))
    }

    /// The API server of this cluster.
    pub(in crate::workload) fn api(&self) -> &ApiServer {
        &self.api
    }

    /// The pods of this node. While requests fail, the last list if it `is_enough`.
    pub(in crate::workload) async fn pods(
        &self,
        is_enough: impl Fn(&Vec<Pod>) -> bool,
    ) -> Result<Arc<Vec<Pod>>, Error> {
        let request = list_pods(self.settings.source.clone(), self.api.clone());
        self.pods.get(request, is_enough).await
    }

    /// Empty unless `enable_namespace_labels` is set.
    pub(in crate::workload) async fn namespace_labels(
        &self,
        name: &str,
    ) -> Result<Arc<Labels>, Error> {
        if !self.settings.has_namespace_labels {
            return Ok(Arc::default());
        }
        let cached = {
            let mut all = self
                .namespaces
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if !all.contains_key(name) {
                all.retain(|_, cached| cached.last().is_some());
            }
            Arc::clone(
                all.entry(name.to_owned())
                    .or_insert_with(|| Cached::new(NAMESPACE_INTERVAL)),
            )
        };
        let (api, path) = (self.api.clone(), Resource::NAMESPACES.object(None, name)?);
        let request = async move { Ok(api.get::<AnyObject>(&path).await?.metadata.labels) };
        cached.get(request, |_| true).await
    }
}

async fn list_pods(source: PodSource, api: ApiServer) -> Result<Vec<Pod>, Error> {
    match source {
        PodSource::Kubelet(kubelet) => kubelet.pods().await,
        PodSource::ApiServer { node_name } => {
            let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node_name}");
            api.get(&path).await.map(List::into_items)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn recorded() -> Value {
        let file = std::fs::read("../tests/vectors/kubernetes/kubelet.json").unwrap();
        serde_json::from_slice(&file).unwrap()
    }

    /// The container, and SPIRE's selectors for it without those of the namespace.
    fn container(name: &str) -> (ContainerRef, BTreeSet<String>) {
        let container = &recorded()["containers"][name];
        let found = cgroup::container(container["cgroups"].as_str().unwrap(), "");
        let selectors = container["spire_selectors"]
            .as_array()
            .into_iter()
            .flatten();
        let selectors = selectors.map(|value| value.as_str().unwrap().to_owned());
        (
            found.unwrap().unwrap(),
            selectors
                .filter(|value| !value.starts_with("ns-label"))
                .collect(),
        )
    }

    /// An attestor whose kubelet returns these versions of a pod in turn, and then stops.
    async fn attestor(versions: Vec<Value>, has_container_selectors: bool) -> K8s {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            for pod in versions {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
                let response = format!("HTTP/1.0 200 OK\r\n\r\n{}", json!({"items": [pod]}));
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        K8s::new(K8sSettings {
            source: PodSource::Kubelet(Kubelet::ReadOnly(port)),
            kubeconfig: None,
            attempts_max: 3,
            interval: Duration::ZERO,
            has_container_selectors,
            has_namespace_labels: false,
            attests_ephemeral_containers: false,
        })
    }

    fn pod_without_status() -> Value {
        let mut pod = recorded()["pod"].take();
        pod["status"] = json!({});
        pod
    }

    #[tokio::test]
    async fn selectors_with_late_status_and_then_no_kubelet_equal_spires() {
        let k8s = attestor(
            vec![
                pod_without_status(),
                pod_without_status(),
                recorded()["pod"].take(),
            ],
            true,
        )
        .await;
        for (container, expected) in ["main", "init"].map(container) {
            assert_eq!(k8s.wait_for_selectors(&container).await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn selectors_of_an_ephemeral_container_need_the_setting() {
        let debug = container("debug").0;
        for has_container_selectors in [true, false] {
            let versions = vec![pod_without_status(), recorded()["pod"].take()];
            let mut k8s = attestor(versions, has_container_selectors).await;
            let refused = k8s.wait_for_selectors(&debug).await;
            assert!(
                matches!(refused, Err(K8sError::Ephemeral(_))),
                "{refused:?}"
            );
            k8s.settings.attests_ephemeral_containers = true;
            let found = k8s.wait_for_selectors(&debug).await.unwrap();
            assert!(found.contains("pod-name:probe"));
            assert_eq!(
                found.contains("container-name:debug"),
                has_container_selectors
            );
        }
    }

    #[tokio::test]
    async fn selectors_of_a_container_id_below_another_pod_fail() {
        let k8s = attestor(vec![recorded()["pod"].take(); 3], true).await;
        let forged = ContainerRef {
            pod_uid: Some("other".into()),
            ..container("main").0
        };
        assert!(matches!(
            k8s.wait_for_selectors(&forged).await,
            Err(K8sError::NotFound(_))
        ));
    }

    #[tokio::test]
    async fn selectors_of_a_static_pod_come_from_the_mirror_pod_that_has_the_container() {
        let hash = "2732ca68f6358eba7703fb6f82a25c94";
        let mirror = |mut pod: Value| {
            pod["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": hash});
            pod
        };
        let (main, expected) = container("main");
        let of_static_pod = ContainerRef {
            pod_uid: Some(hash.into()),
            ..main
        };
        let k8s = attestor(vec![mirror(recorded()["pod"].take())], true).await;
        let found = k8s.wait_for_selectors(&of_static_pod).await;
        assert_eq!(found.unwrap(), expected);

        let k8s = attestor(vec![mirror(pod_without_status()); 3], false).await;
        let claimed = k8s.wait_for_selectors(&of_static_pod).await;
        assert!(matches!(claimed, Err(K8sError::NotFound(_))));
    }

    #[tokio::test]
    async fn selectors_without_container_selectors_need_no_status() {
        let mut pod = pod_without_status();
        pod["spec"]["ephemeralContainers"] = json!([]);
        let k8s = attestor(vec![pod], false).await;
        let found = k8s.wait_for_selectors(&container("main").0).await.unwrap();
        assert!(found.contains("pod-name:probe") && !found.contains("container-name:main"));
    }
}
