//! `k8s_psat`: an agent in a pod proves its node by a projected service account token.
//!
//! The API server verifies the token (TokenReview) and names its pod; the pod names the node. Agent
//! IDs, selectors and messages are SPIRE's.

use std::path::PathBuf;

use async_trait::async_trait;
use chancery_conditions::catalogue::server::CLOUD_API_THROTTLED;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_kubernetes::pod::{AnyObject, Metadata, Pod};
use chancery_kubernetes::token::{ReviewError, User};
use chancery_kubernetes::{ApiServer, Error, Resource};
use chancery_raft_store::model::{Origin, OriginKind, Selector};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tonic::Code;

use crate::cloud::Failure;
use crate::evidence::internal;
use crate::{AttestError, Attestation, Challenger, Node, NodeAttestor};

/// Name of the method, and type of its selectors.
pub const NAME: &str = "k8s_psat";
/// Attestations that call one API server at a time. Any client of the agent port can start one.
const CONCURRENT_MAX: usize = 32;

/// One Kubernetes cluster of the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ClusterSettings {
    /// The name that its agents send.
    pub name: String,
    /// `NAMESPACE:NAME` of the service accounts of agents.
    pub service_account_allow_list: Vec<String>,
    /// Tokens need one of these; `None` is `spire-server`, an empty list the API server's own.
    pub audience: Option<Vec<String>>,
    /// `None`: the service account of this pod.
    pub kube_config_file: Option<PathBuf>,
    /// Labels of the node that become selectors.
    pub allowed_node_label_keys: Vec<String>,
    /// Labels of the agent's pod that become selectors.
    pub allowed_pod_label_keys: Vec<String>,
    /// The agent's ID names its pod instead of its node.
    pub use_pod_uid_for_agent_id: bool,
}

/// The node attestor.
pub struct K8sPsat {
    trust_domain: TrustDomain,
    clusters: Vec<Cluster>,
}

struct Cluster {
    settings: ClusterSettings,
    api: ApiServer,
    slots: Semaphore,
}

/// What an agent sends.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Payload {
    /// Name of its cluster; not empty.
    pub cluster: String,
    /// Its token; not empty.
    pub token: String,
}

/// The service account and the pod of a valid token.
struct Subject {
    namespace: String,
    service_account: String,
    pod_name: String,
    pod_uid: String,
}

impl K8sPsat {
    /// Connects to an API server only when an agent of its cluster attests.
    pub fn new(trust_domain: TrustDomain, clusters: &[ClusterSettings]) -> Self {
        let clusters = clusters.iter().map(|settings| Cluster {
            settings: settings.clone(),
            api: ApiServer::new(settings.kube_config_file.clone()),
            slots: Semaphore::new(CONCURRENT_MAX),
        });
        Self {
            trust_domain,
            clusters: clusters.collect(),
        }
    }
}

#[async_trait]
impl NodeAttestor for K8sPsat {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn attest(
        &self,
        payload: Vec<u8>,
        _: Node,
        _: &mut dyn Challenger,
    ) -> Result<Attestation, AttestError> {
        let Payload {
            cluster: name,
            token,
        } = Payload::parse(&payload)?;
        let cluster = self
            .clusters
            .iter()
            .find(|c| c.settings.name == name)
            .ok_or_else(|| {
                let name: String = name.chars().take(128).collect();
                invalid(format!("not configured for cluster {name:?}"))
            })?;
        let _slot = cluster.slots.acquire().await;
        let subject = cluster.subject(&cluster.review(&token).await?)?;
        let (pod, node) = cluster.pod_and_node(&subject).await?;
        let path = match cluster.settings.use_pod_uid_for_agent_id {
            true => format!("/{NAME}/{name}/pod/{}", subject.pod_uid),
            false => format!("/{NAME}/{name}/{}", node.uid),
        };
        let id = SpiffeId::agent(&self.trust_domain, &path);
        Ok(Attestation {
            id: id.map_err(|error| cluster.internal("invalid agent ID", error))?,
            attestor: NAME,
            selectors: cluster.selectors(&subject, &pod, &node),
            can_reattest: true,
            token: None,
            origin: Some(Origin::new(
                OriginKind::KubernetesNode,
                format!("{name}/{}", pod.spec.node_name),
            )),
        })
    }
}

impl Payload {
    /// Parses JSON.
    ///
    /// # Errors
    /// SPIRE's. They never quote the payload, which may contain a token.
    pub fn parse(bytes: &[u8]) -> Result<Self, AttestError> {
        let payload: Self = serde_json::from_slice(bytes).map_err(|_| {
            invalid(
                "failed to unmarshal data payload: not a JSON object with cluster and token".into(),
            )
        })?;
        for (name, value) in [("cluster", &payload.cluster), ("token", &payload.token)] {
            if value.is_empty() {
                return Err(invalid(format!("missing {name} in attestation data")));
            }
        }
        Ok(payload)
    }
}

impl Cluster {
    async fn review(&self, token: &str) -> Result<User, AttestError> {
        const FAILED: &str = "unable to validate token with TokenReview API";
        let wanted = self
            .settings
            .audience
            .clone()
            .unwrap_or_else(|| vec!["spire-server".into()]);
        let review = self.api.review(token, &wanted).await;
        review.map_err(|error| match error {
            ReviewError::Call(error) => self.call_failed(FAILED, error),
            ReviewError::NotAuthenticated => self.denied(&error.to_string()),
            ReviewError::Invalid(_) | ReviewError::Audience { .. } => self.internal(FAILED, error),
        })
    }

    fn subject(&self, user: &User) -> Result<Subject, AttestError> {
        let (namespace, service_account) = user.service_account().ok_or_else(|| {
            let why = format!("unexpected username format: {}", user.username);
            self.internal("failed to parse username from token review status", why)
        })?;
        let account = format!("{namespace}:{service_account}");
        if !self.settings.service_account_allow_list.contains(&account) {
            return Err(self.denied(&format!("{account:?} is not an allowed service account")));
        }
        let required = |value: Option<&str>, name: &str| {
            value.map(str::to_owned).ok_or_else(|| {
                self.internal(
                    &format!("failed to get {name} from token review status"),
                    format!("missing {name}; use a token from a projected volume"),
                )
            })
        };
        Ok(Subject {
            namespace: namespace.to_owned(),
            service_account: service_account.to_owned(),
            pod_name: required(user.pod_name(), "pod name")?,
            pod_uid: required(user.pod_uid(), "pod UID")?,
        })
    }

    async fn pod_and_node(&self, subject: &Subject) -> Result<(Pod, Metadata), AttestError> {
        let Subject {
            namespace,
            pod_name,
            pod_uid,
            ..
        } = subject;
        let pod = async {
            self.api
                .get(&Resource::PODS.object(Some(namespace), pod_name)?)
                .await
        };
        let pod: Pod = pod
            .await
            .map_err(|e| self.call_failed("failed to get pod from k8s API server", e))?;
        if pod.metadata.uid != *pod_uid {
            let cluster = &self.settings.name;
            return Err(AttestError::refused(
                Code::PermissionDenied,
                format!(
                    "pod UID mismatch for pod {pod_name:?} in cluster {cluster:?}: token bound to pod UID {pod_uid:?}"
                ),
            ));
        }
        let node = async {
            self.api
                .get(&Resource::NODES.object(None, &pod.spec.node_name)?)
                .await
        };
        let node: AnyObject = node
            .await
            .map_err(|e| self.call_failed("failed to get node from k8s API server", e))?;
        Ok((pod, node.metadata))
    }

    fn selectors(&self, subject: &Subject, pod: &Pod, node: &Metadata) -> Vec<Selector> {
        let settings = &self.settings;
        let mut values = vec![
            format!("cluster:{}", settings.name),
            format!("agent_ns:{}", subject.namespace),
            format!("agent_sa:{}", subject.service_account),
            format!("agent_pod_name:{}", subject.pod_name),
            format!("agent_pod_uid:{}", subject.pod_uid),
            format!("agent_node_ip:{}", pod.status.host_ip),
            format!("agent_node_name:{}", pod.spec.node_name),
            format!("agent_node_uid:{}", node.uid),
        ];
        for (name, labels, allowed) in [
            (
                "agent_node_label",
                &node.labels,
                &settings.allowed_node_label_keys,
            ),
            (
                "agent_pod_label",
                &pod.metadata.labels,
                &settings.allowed_pod_label_keys,
            ),
        ] {
            let labels = labels.iter().filter(|(key, _)| allowed.contains(key));
            values.extend(labels.map(|(key, value)| format!("{name}:{key}:{value}")));
        }
        values
            .into_iter()
            .map(|value| Selector {
                kind: NAME.into(),
                value,
            })
            .collect()
    }

    /// If the API server throttles, the agent must wait.
    fn call_failed(&self, what: &str, error: Error) -> AttestError {
        let Error::Throttled { retry_after, .. } = &error else {
            return self.internal(what, error);
        };
        let why = format!("{}: {error}", self.about(what));
        CLOUD_API_THROTTLED.note(&self.settings.name, &why);
        Failure::throttled(why, *retry_after).into_error(internal)
    }

    fn internal(&self, what: &str, why: impl std::fmt::Display) -> AttestError {
        AttestError::refused(Code::Internal, format!("{}: {why}", self.about(what)))
    }

    fn denied(&self, what: &str) -> AttestError {
        AttestError::refused(Code::PermissionDenied, self.about(what))
    }

    fn about(&self, what: &str) -> String {
        format!("{what} for cluster {:?}", self.settings.name)
    }
}

fn invalid(message: String) -> AttestError {
    AttestError::refused(Code::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parse_needs_both_fields_and_never_quotes_the_token(cluster in ".{0,3}", token in "(eyJ.{9})?") {
            let json = serde_json::json!({"cluster": cluster, "token": token});
            let parsed = Payload::parse(json.to_string().as_bytes()).map(|p| (p.cluster, p.token));
            let is_complete = !cluster.is_empty() && !token.is_empty();
            prop_assert_eq!(parsed.ok(), is_complete.then_some((cluster, token)));
            let error = Payload::parse(json["token"].to_string().as_bytes()).err().unwrap();
            prop_assert!(!error.into_status(NAME).message().contains("eyJ"));
        }
    }
}
