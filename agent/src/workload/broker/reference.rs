//! Finds the selectors of the workload that a broker refers to. Errors have SPIRE's codes and
//! messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::spiffe::broker as api;
use chancery_identity::selector::{Selector, SelectorSet};
use chancery_kubernetes::object::{self, CORE, ObjectType};
use chancery_kubernetes::pod::{AnyObject, Metadata, Pod};
use chancery_kubernetes::{ApiServer, Error};
use prost::Message as _;
use prost_types::Any;
use serde::de::DeserializeOwned;
use tonic::{Code, Status};

use super::{Peer, PodScope};
use crate::workload::attest::{AttestError, Attestation, Attestors, Caller, K8s};

pub(crate) const PID_REFERENCE: &str = "type.googleapis.com/spiffe.broker.WorkloadPIDReference";
pub(crate) const OBJECT_REFERENCE: &str =
    "type.googleapis.com/spiffe.broker.KubernetesObjectReference";

/// Group and plural of pods.
const PODS: (&str, &str) = (CORE, "pods");

/// An attested workload.
pub(super) struct Resolved {
    pub(super) attestation: Attestation,
    target: Target,
}

enum Target {
    Process(Arc<Caller>),
    Reference(Any),
}

impl Resolved {
    /// Checks that the workload still exists (Broker API §4.9). Access is not reviewed again, so that
    /// the pods of this node keep their SVIDs while the API server is unavailable.
    pub(super) async fn check(&self, attestors: &Attestors, peer: &Peer) -> Result<(), Status> {
        let ended = |_| Status::not_found("the referenced process has ended");
        match &self.target {
            Target::Process(process) => process.check_alive().map_err(ended),
            Target::Reference(reference) => {
                let again = resolve(attestors, peer, false, Some(reference.clone()));
                Box::pin(again).await.map(drop)
            }
        }
    }
}

/// With `reviews_access`, Kubernetes must authorize the broker for the pod or object.
pub(super) async fn resolve(
    attestors: &Attestors,
    peer: &Peer,
    reviews_access: bool,
    reference: Option<Any>,
) -> Result<Resolved, Status> {
    let reference = reference.filter(|reference| !reference.type_url.is_empty());
    let missing = || Status::invalid_argument("workload reference must be provided");
    let Any { type_url, value } = reference.ok_or_else(missing)?;
    authorize_type(peer, &type_url)?;
    let malformed = |what: &str, error| {
        Status::invalid_argument(format!("unable to unmarshal {what} reference: {error}"))
    };
    let reviewer = attestors.k8s().filter(|_| reviews_access).map(K8s::api);
    match (type_url.as_str(), attestors.k8s()) {
        (PID_REFERENCE, _) => {
            let reference = api::WorkloadPidReference::decode(value.as_slice());
            let pid = reference.map_err(|error| malformed("PID", error))?.pid;
            let resolved = process(attestors, pid).await?;
            // The pod would be found later, when access is no longer reviewed.
            if reviewer.is_some() && resolved.attestation.missing.contains(&"k8s") {
                return Err(Status::unavailable(
                    "the pod of the process is not known yet",
                ));
            }
            if let Some((api, pod)) = reviewer.zip(pod_name(&resolved.attestation.selectors)) {
                review(api, peer, PODS, pod).await?;
            }
            Ok(resolved)
        }
        (OBJECT_REFERENCE, Some(k8s)) => {
            let reference = api::KubernetesObjectReference::decode(value.as_slice());
            let wanted = Wanted::new(reference.map_err(|error| malformed("object", error))?)?;
            let found = match wanted.kind() {
                PODS => wanted.pod(k8s, peer.broker.pod_reference_scope).await?,
                _ => wanted.object(k8s).await?,
            };
            let key = found.key;
            if let Some(api) = reviewer {
                review(api, peer, wanted.kind(), (&key.namespace, &key.name)).await?;
            }
            let values = found.selectors.into_iter();
            let selectors: Vec<_> = values.flat_map(|v| Selector::new("k8s", v)).collect();
            // With the UID, a later object of the same name does not keep a stream open.
            let value = api::KubernetesObjectReference {
                r#type: Some(wanted.kind),
                key: Some(key),
                uid: found.uid,
            }
            .encode_to_vec();
            Ok(Resolved {
                attestation: SelectorSet::from(selectors).into(),
                target: Target::Reference(Any { type_url, value }),
            })
        }
        _ => by_plugins(attestors, peer, Any { type_url, value }).await,
    }
}

/// The selectors from all plugins that know the type of a reference.
async fn by_plugins(
    attestors: &Attestors,
    peer: &Peer,
    reference: Any,
) -> Result<Resolved, Status> {
    let mut found: Option<Vec<Selector>> = None;
    for plugin in attestors.external() {
        let broker = Some(peer.broker.id.as_str());
        match plugin.attest_reference(reference.clone(), broker).await {
            Err(status) if status.code() == Code::Unimplemented => {}
            selectors => found.get_or_insert_default().extend(selectors?),
        }
    }
    let unhandled = || Status::unimplemented("no workload attestor handled reference");
    Ok(Resolved {
        attestation: SelectorSet::from(found.ok_or_else(unhandled)?).into(),
        target: Target::Reference(reference),
    })
}

fn authorize_type(peer: &Peer, type_url: &str) -> Result<(), Status> {
    let id = &peer.broker.id;
    let mut allowed = peer.broker.allowed_reference_types.iter();
    match allowed.find(|allowed| allowed.type_url == "*" || allowed.type_url == type_url) {
        None => Err(Status::permission_denied(format!(
            "broker {id:?} is not allowed to use reference type {type_url:?}"
        ))),
        Some(allowed) if peer.is_tcp && !allowed.allow_over_tcp => Err(Status::permission_denied(
            format!("reference type {type_url:?} is not allowed over TCP for broker {id:?}"),
        )),
        Some(_) => Ok(()),
    }
}

async fn process(attestors: &Attestors, pid: i32) -> Result<Resolved, Status> {
    if pid <= 0 {
        return Err(Status::invalid_argument("the PID must be positive"));
    }
    match attestors.attest_pid(pid).await {
        Ok((process, attestation)) => Ok(Resolved {
            attestation,
            target: Target::Process(process),
        }),
        Err(AttestError::Ended) => Err(Status::not_found(format!("no process has the PID {pid}"))),
        Err(error) => Err(Status::unauthenticated(format!(
            "workload attestation failed: {error}"
        ))),
    }
}

/// Namespace and name of the pod that has these selectors.
fn pod_name(selectors: &SelectorSet) -> Option<(&str, &str)> {
    let value = |prefix| {
        let mut k8s = selectors.iter().filter(|s| s.kind() == "k8s");
        k8s.find_map(|selector| selector.value().strip_prefix(prefix))
    };
    value("ns:").zip(value("pod-name:"))
}

async fn review(
    api: &ApiServer,
    peer: &Peer,
    kind: (&str, &str),
    name: (&str, &str),
) -> Result<(), Status> {
    match object::may_impersonate(api, &peer.broker.id, kind, name).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Status::permission_denied(
            "Kubernetes authorizer does not allow the broker to use impersonate-via-spire for the referenced object",
        )),
        Err(error) => Err(Status::internal(format!(
            "unable to check Kubernetes authorization for broker: {error}"
        ))),
    }
}

/// A valid reference to an object: it has a name, a UID or both.
struct Wanted {
    kind: api::KubernetesObjectType,
    key: Option<api::KubernetesObjectKey>,
    uid: String,
}

struct Found {
    key: api::KubernetesObjectKey,
    uid: String,
    selectors: BTreeSet<String>,
}

impl Found {
    fn new(object: &Metadata, selectors: BTreeSet<String>) -> Self {
        Self {
            key: api::KubernetesObjectKey {
                namespace: object.namespace.clone(),
                name: object.name.clone(),
            },
            uid: object.uid.clone(),
            selectors,
        }
    }
}

impl Wanted {
    fn new(reference: api::KubernetesObjectReference) -> Result<Self, Status> {
        let api::KubernetesObjectReference { r#type, key, uid } = reference;
        let problem = match r#type {
            None => "is missing type",
            Some(kind) if kind.plural.is_empty() => "type is missing plural",
            Some(kind) if kind.group.is_empty() => "type is missing group",
            _ if key.is_none() && uid.is_empty() => "is missing key and UID",
            _ if key.as_ref().is_some_and(|key| key.name.is_empty()) => "key is missing name",
            Some(kind) => return Ok(Self { kind, key, uid }),
        };
        Err(Status::invalid_argument(format!(
            "object reference {problem}"
        )))
    }

    fn kind(&self) -> (&str, &str) {
        (&self.kind.group, &self.kind.plural)
    }

    fn matches(&self, object: &Metadata) -> bool {
        let is_named = |key: &api::KubernetesObjectKey| {
            (&key.namespace, &key.name) == (&object.namespace, &object.name)
        };
        self.key.as_ref().is_none_or(is_named) && (self.uid.is_empty() || self.uid == object.uid)
    }

    fn not_found(&self, place: &str) -> Status {
        let (group, plural) = self.kind();
        let key = self.key.as_ref();
        let key = key.map(|key| format!(" {}/{}", key.namespace, key.name));
        let uid = (!self.uid.is_empty()).then(|| format!(" with UID {}", self.uid));
        let (key, uid) = (key.unwrap_or_default(), uid.unwrap_or_default());
        Status::not_found(format!("{plural}.{group}{key}{uid} not found{place}"))
    }

    fn check_namespace(&self, is_namespaced: bool) -> Result<(), Status> {
        match self.key.as_ref().map(|key| key.namespace.is_empty()) {
            Some(true) if is_namespaced => Err(Status::invalid_argument(
                "namespace is required when name is set for a namespaced resource",
            )),
            Some(false) if !is_namespaced => Err(Status::invalid_argument(
                "namespace must be empty for cluster-scoped resource",
            )),
            _ => Ok(()),
        }
    }

    async fn pod(&self, k8s: &K8s, scope: PodScope) -> Result<Found, Status> {
        self.check_namespace(true)?;
        let is_wanted = |pod: &Pod| self.matches(&pod.metadata);
        let of_node = k8s.pods(|pods| pods.iter().any(is_wanted)).await;
        let mut local = of_node.iter().flat_map(|pods| pods.iter());
        let elsewhere;
        let pod = match (local.find(|pod| is_wanted(pod)), scope) {
            (Some(pod), _) => pod,
            (None, PodScope::AgentNode) => {
                return Err(of_node.map_or_else(failed, |_| self.not_found(" on agent node")));
            }
            (None, PodScope::Cluster) => {
                elsewhere = self.read(k8s.api(), |pod: &Pod| &pod.metadata).await?.1;
                &elsewhere
            }
        };
        let labels = k8s.namespace_labels(&pod.metadata.namespace).await;
        let selectors = pod.selectors(None, &*labels.map_err(failed)?);
        Ok(Found::new(&pod.metadata, selectors))
    }

    async fn object(&self, k8s: &K8s) -> Result<Found, Status> {
        let read = self.read(k8s.api(), |object: &AnyObject| &object.metadata);
        let (kind, AnyObject { metadata }) = read.await?;
        let mut selectors = kind.selectors(&metadata);
        if kind.is_namespaced {
            let labels = k8s.namespace_labels(&metadata.namespace).await;
            let labels = labels.map_err(failed)?;
            selectors.extend(
                labels
                    .iter()
                    .map(|(key, value)| format!("ns-label:{key}:{value}")),
            );
        }
        Ok(Found::new(&metadata, selectors))
    }

    /// Reads the object from the API server.
    async fn read<T: DeserializeOwned>(
        &self,
        api: &ApiServer,
        metadata: fn(&T) -> &Metadata,
    ) -> Result<(ObjectType, T), Status> {
        let (group, plural) = self.kind();
        let kind = ObjectType::discover(api, group, plural).await;
        let kind = kind.map_err(failed)?.ok_or_else(|| {
            Status::invalid_argument(format!("unknown Kubernetes resource {plural}.{group}"))
        })?;
        self.check_namespace(kind.is_namespaced)?;
        let found = match &self.key {
            Some(key) => kind.by_name(api, &key.namespace, &key.name).await,
            None => kind.by_uid(api, &self.uid).await,
        };
        let found = found.map_err(failed)?;
        let found = found.filter(|found| self.matches(metadata(found)));
        Ok((kind, found.ok_or_else(|| self.not_found(""))?))
    }
}

fn failed(error: Error) -> Status {
    match error {
        Error::Name(_) => Status::invalid_argument(error.to_string()),
        error => Status::unavailable(format!("request to Kubernetes failed: {error}")),
    }
}
