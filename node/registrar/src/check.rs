//! Explains which identities a pod has, or why it has none.
//!
//! It reads the objects that concern the pod and runs the registrar's model on them, so it works on
//! every node and also shows when the registrar is behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_attest::k8s_psat;
use chancery_cluster::state_handle::StateHandle;
use chancery_kubernetes::pod::{List, Pod};
use chancery_kubernetes::{ApiServer, Error};
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Agent, Entry};
use chancery_raft_store::standing::{self, AgentStopped, IdRights};
use kube::api::DynamicObject;
use kube::core::SelectorExt as _;

use crate::Settings;
use crate::custom::with_earlier_spec;
use crate::departments::check_enforced;
use crate::entry::id_of;
use crate::model::{Declared, Model, Outcome};
use crate::objects::{self, Key, Kind, Labels};

/// The result of [`check_pod`].
#[derive(Debug, Default)]
pub struct Report {
    /// The identities that the agent of the pod's node can give to the pod.
    pub spiffe_ids: BTreeSet<String>,
    /// One sentence for each step from the pod to its SVIDs.
    pub findings: Vec<String>,
    /// The pod's Istio proxy cannot get a certificate, or is not ready.
    pub is_proxy_failing: bool,
}

/// Checks one pod. If the Kubernetes cluster `has_mesh`, its nodes need no agents.
///
/// # Errors
/// The pod or another object cannot be read.
pub async fn check_pod(
    settings: &Settings,
    state: &StateHandle,
    namespace: &str,
    name: &str,
    has_mesh: bool,
) -> Result<Report, Error> {
    let api = ApiServer::new(settings.kubeconfig.clone());
    let get = async |kind: Kind, namespace: Option<String>, name: String| {
        api.get::<DynamicObject>(&kind.resource().object(namespace.as_deref(), &name)?)
            .await
    };
    let object = get(Kind::Pod, Some(namespace.into()), name.into()).await?;
    let pod: Pod = serde_json::from_value(serde_json::json!(object))
        .map_err(|e| Error::Response(e.to_string()))?;
    if objects::Pod::of(&object).is_none() {
        let finding = match pod.spec.node_name.as_str() {
            "" => "The pod is not scheduled on a node yet; see `kubectl describe pod`".to_owned(),
            _ => format!("The pod has terminated ({})", pod.status.phase),
        };
        return Ok(Report {
            findings: vec![finding],
            ..Report::default()
        });
    }
    let node = get(Kind::Node, None, pod.spec.node_name.clone()).await?;
    let namespace = get(Kind::Namespace, None, namespace.into()).await?;
    let rules = api
        .get::<List<DynamicObject>>(&Kind::ClusterSpiffeId.resource().collection(None)?)
        .await?
        .into_items();

    let mut model = Model::new(settings.clone());
    let all = [
        (Kind::Pod, &object),
        (Kind::Node, &node),
        (Kind::Namespace, &namespace),
    ];
    for (kind, object) in all
        .into_iter()
        .chain(rules.iter().map(|rule| (Kind::ClusterSpiffeId, rule)))
    {
        model.set(kind, &Key::of(object), Some(object));
    }
    model.render(1, &state.local());
    let now = state.earlier_clock();
    let check = Check {
        model,
        pod,
        namespace_labels: objects::labels(&namespace),
        directory: &state.local(),
        has_mesh,
    };
    Ok(check.report(&rules, now))
}

struct Check<'a> {
    model: Model,
    pod: Pod,
    namespace_labels: Labels,
    directory: &'a Directory,
    has_mesh: bool,
}

impl Check<'_> {
    fn report(&self, rules: &[DynamicObject], now: i64) -> Report {
        let mut report = Report::default();
        let node = &self.pod.spec.node_name;
        let mut authorized = BTreeMap::new();
        report.findings.push(match self.agent() {
            None if self.has_mesh => {
                format!(
                    "Node {node} has no attested agent, so only Istio's proxies get SVIDs there"
                )
            }
            None => format!(
                "Node {node} has no attested agent; see the log of the agent's pod on that node"
            ),
            Some(agent) if standing::check_agent(agent) == Err(AgentStopped::Locked) => format!(
                "The agent of node {node} is banned: {} is locked; `chancery lock list` shows why",
                self.id(&agent.path)
            ),
            Some(agent) if standing::check_agent(agent).is_err() => format!(
                "The agent of node {node} is banned: {}",
                self.id(&agent.path)
            ),
            Some(agent) if agent.expires_at < now => {
                format!("The SVID of the agent of node {node} has expired; see the agent's log")
            }
            Some(agent) => {
                let entries = self.directory.authorized_entries(&agent.path).into_iter();
                authorized
                    .extend(entries.map(|entry| (id_of(&self.model.settings.name, &entry), entry)));
                format!("Node {node} has the agent {}", self.id(&agent.path))
            }
        });
        let namespace = &self.pod.metadata.namespace;
        if self.model.settings.ignores(namespace) {
            report.findings.push(format!(
                "The registrar ignores the namespace {namespace}; see ignore_namespaces"
            ));
        } else if rules.is_empty() {
            report
                .findings
                .push("No ClusterSPIFFEID exists; create one that selects the pod".into());
        } else {
            let explain = |rule| {
                format!(
                    "ClusterSPIFFEID {}: {}",
                    Key::of(rule).name,
                    self.explain(rule, &authorized)
                )
            };
            report.findings.extend(rules.iter().map(explain));
        }
        let is_for_pods =
            |entry: &Entry| !entry.store_svid && entry.selectors.iter().any(|s| s.kind == "k8s");
        let matching = authorized
            .values()
            .filter(|entry| is_for_pods(entry) && self.missing_selectors(entry).is_empty());
        for entry in matching {
            let id = self.id(&entry.spiffe_path);
            if let Err(breach) = standing::may_issue_entry(self.directory, entry) {
                report
                    .findings
                    .push(format!("Entry {} gets no new SVIDs: {breach}", entry.id));
            } else if report.spiffe_ids.insert(id) {
                report
                    .findings
                    .extend(IdRights::of(self.directory, &entry.spiffe_path).describe());
            }
        }
        report
    }

    /// The agent of the pod's node that attested or renewed last.
    fn agent(&self) -> Option<&Arc<Agent>> {
        let wanted = [
            format!("cluster:{}", self.model.settings.name),
            format!("agent_node_name:{}", self.pod.spec.node_name),
        ];
        let parents: Vec<_> = self
            .model
            .declared_ids()
            .filter_map(|id| Some(&*self.model.declared(id)?.entry.parent_path))
            .collect();
        let agents = self.directory.agents_after(0).filter(|agent| {
            let has = |value: &String| {
                agent
                    .selectors
                    .iter()
                    .any(|s| s.kind == k8s_psat::NAME && s.value == *value)
            };
            parents.contains(&&agent.path) || wanted.iter().all(has)
        });
        agents.max_by_key(|agent| agent.expires_at)
    }

    /// `authorized` has the agent's entries by the IDs that the registrar would give them.
    fn explain(&self, object: &DynamicObject, authorized: &BTreeMap<String, Arc<Entry>>) -> String {
        let Some(custom) = self.model.rules.get(&Key::of(object)) else {
            return format!(
                "className {:?} is not the registrar's class_name",
                objects::class_name(object)
            );
        };
        let invalid = custom.error().map(|error| format!("invalid: {error}"));
        let Some(rule) = custom.applied() else {
            return invalid.unwrap_or_default();
        };
        let outcome = self
            .model
            .outcomes
            .values()
            .flatten()
            .find(|(origin, _)| *origin == custom.origin);
        let outcome = outcome.map(|(_, outcome)| outcome);
        let problem = match outcome {
            Some(Outcome::Kept { error, .. }) => Some(with_earlier_spec(error)),
            _ => invalid,
        };
        let result = match outcome {
            None if rule.namespaces.matches(&self.namespace_labels) => {
                format!(
                    "podSelector ({}) does not match the pod's labels",
                    rule.pods
                )
            }
            None => format!(
                "namespaceSelector ({}) does not match the namespace's labels",
                rule.namespaces
            ),
            Some(Outcome::NotNeeded) => "is a fallback, and another one selects the pod".into(),
            Some(Outcome::Failed(error)) => {
                format!("selects the pod, but cannot create its entry: {error}")
            }
            Some(Outcome::Declared(id) | Outcome::Kept { id, .. }) => {
                match (authorized.get(id), self.directory.entry(id)) {
                    (Some(entry), _) => match self.missing_selectors(entry).as_slice() {
                        [] => format!("selects the pod; entry {}", entry.id),
                        missing => format!(
                            "entry {id} needs selectors that no container has: {}",
                            missing.join(", ")
                        ),
                    },
                    (None, Some(_)) if self.has_mesh && self.agent().is_none() => {
                        format!("selects the pod; entry {id}")
                    }
                    (None, Some(entry)) => format!(
                        "entry {id} exists, but its parent {} is not the node's agent",
                        self.id(&entry.parent_path)
                    ),
                    (None, None) => self.explain_missing(id),
                }
            }
        };
        match problem {
            Some(problem) => format!("{problem}: {result}"),
            None => result,
        }
    }

    fn explain_missing(&self, id: &str) -> String {
        let check = |declared: &Declared| {
            let Declared {
                entry, is_exempt, ..
            } = declared;
            check_enforced(self.directory, &self.model.settings, entry, *is_exempt).err()
        };
        match self.model.declared(id).and_then(check) {
            Some(breach) => format!("selects the pod, but its entry is refused: {breach}"),
            None => {
                "selects the pod, but its entry does not exist yet; see the leader's log".into()
            }
        }
    }

    /// The `k8s` selectors of an entry that the container with the best match lacks.
    fn missing_selectors(&self, entry: &Entry) -> Vec<String> {
        let missing = self
            .pod
            .containers()
            .map(Some)
            .chain([None])
            .map(|container| {
                let has = self.pod.selectors(container, &self.namespace_labels);
                let missing = entry
                    .selectors
                    .iter()
                    .filter(|s| s.kind == "k8s" && !has.contains(&s.value));
                missing
                    .map(|selector| format!("k8s:{}", selector.value))
                    .collect::<Vec<_>>()
            });
        missing.min_by_key(Vec::len).unwrap_or_default()
    }

    fn id(&self, path: &str) -> String {
        format!("spiffe://{}{path}", self.model.settings.trust_domain)
    }
}
