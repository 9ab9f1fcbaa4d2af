//! Explains whether the proxy of a pod gets a certificate.
//!
//! A refusal is known only to the server that gave it. So this derives the request from the pod, and decides it again.

use chancery_identity::id::SpiffeId;
use chancery_kubernetes::{Error, Resource, is_name};
use chancery_registrar::Report;
use serde_json::Value;

use crate::ca::{IstioCa, Mesh};
use crate::entries::Question;
use crate::roots::{self, CONFIG_MAPS};
use crate::tokens::Caller;

const PROXY: &str = "istio-proxy";
const SERVICES: Resource = Resource::v1("", "services");

impl IstioCa {
    /// Whether the Kubernetes cluster of this registrar has a mesh.
    pub fn has_mesh(&self, registrar: &str) -> bool {
        self.mesh_of(registrar).is_some()
    }

    /// Adds to the registrar's report about a pod.
    ///
    /// # Errors
    /// The pod cannot be read.
    pub async fn check_pod(
        &self,
        registrar: &str,
        namespace: &str,
        name: &str,
        report: &mut Report,
    ) -> Result<(), Error> {
        let Some(mesh) = self.mesh_of(registrar) else {
            return Ok(());
        };
        let path = Resource::PODS.object(Some(namespace), name)?;
        let pod: Value = mesh.api.get(&path).await?;
        let spec = &pod["spec"];
        let has_sidecar = proxy_of(&pod).is_some();
        // The agent gives such a proxy its certificate.
        let socket = named(&spec["volumes"], "workload-socket");
        if has_sidecar && socket.is_some_and(|volume| volume["emptyDir"].is_null()) {
            let problem = check_ready("sidecar", &pod);
            report.is_proxy_failing = problem.is_some();
            (report.findings).extend(problem.map(|why| format!("Istio: {why}")));
            return Ok(());
        }
        let mut problems = Vec::from_iter(self.check_allowed().err());
        if has_sidecar {
            problems.extend(self.check_proxy(mesh, "sidecar", &pod).await);
        } else if mesh.settings.node_proxies.is_empty() {
            problems.push("the pod has no container istio-proxy, and node_proxies is empty".into());
        } else if let Some(ztunnel) = ztunnel_beside(mesh, &pod).await? {
            problems.extend(self.check_proxy(mesh, "ztunnel", &ztunnel).await);
        } else {
            problems.push(
                "the pod has no container istio-proxy, and its node has no pod of node_proxies"
                    .into(),
            );
        }
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let caller = Caller {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: text(&pod["metadata"]["uid"]),
            service_account: text(&spec["serviceAccountName"]),
            node_name: text(&spec["nodeName"]),
            proxied_node_uid: None,
        };
        match self.check_entry(mesh, &caller) {
            Ok(id) if problems.is_empty() => {
                let proxy = match has_sidecar {
                    true => "its sidecar",
                    false => "its node's ztunnel",
                };
                let finding = format!("Istio: {proxy} can get a certificate for {id}");
                report.findings.push(finding);
                report.spiffe_ids.insert(id.to_string());
            }
            result => problems.extend(result.err()),
        }
        let is_ambient =
            pod["metadata"]["annotations"]["ambient.istio.io/redirection"] == "enabled";
        report.is_proxy_failing = (has_sidecar || is_ambient) && !problems.is_empty();
        let findings = problems.iter().map(|why| format!("Istio: {why}"));
        report.findings.extend(findings);
        Ok(())
    }

    fn mesh_of(&self, registrar: &str) -> Option<&Mesh> {
        let mut meshes = self.meshes.iter();
        meshes.find(|mesh| mesh.settings.name == registrar)
    }

    fn check_entry(&self, mesh: &Mesh, caller: &Caller) -> Result<SpiffeId, String> {
        let path = format!("/ns/{}/sa/{}", caller.namespace, caller.service_account);
        let id = SpiffeId::new(self.server.issuer.trust_domain(), &path)
            .map_err(|_| "the pod has no service account".to_owned())?;
        let question = Question {
            cluster: &mesh.settings.name,
            caller,
            id: &id,
            is_impersonation: false,
            is_admin_id: self.is_admin_id(&id),
        };
        match self.decide(&question) {
            Ok(_) => Ok(id),
            Err(refusal) => Err(question.explain(&refusal).message().to_owned()),
        }
    }

    /// The problems of the `proxy` in this pod: where its settings differ from this cluster's, its roots, and its state.
    async fn check_proxy(&self, mesh: &Mesh, proxy: &str, pod: &Value) -> Vec<String> {
        let (spec, container) = (&pod["spec"], proxy_of(pod));
        let variable = |name: &str| named(&container?["env"], name)?["value"].as_str();
        let (address, ca_value) = match variable("CA_ADDRESS") {
            Some(of_ztunnel) => (Some(of_ztunnel.trim_start_matches("https://")), "caAddress"),
            None => (variable("CA_ADDR"), "global.caAddress"),
        };
        let address = address.map(|text| text.rsplit_once(':').unwrap_or((text, "443")));
        let host = address.map(|(host, _)| host);
        let audience = named(&spec["volumes"], "istio-token").and_then(|volume| {
            volume["projected"]["sources"][0]["serviceAccountToken"]["audience"].as_str()
        });
        let trust_domain = [self.server.issuer.trust_domain().to_string()];
        let one = std::slice::from_ref;
        let settings = [
            ("CA", host, &self.dns_names[..], ca_value),
            (
                "trust domain",
                variable("TRUST_DOMAIN"),
                &trust_domain[..],
                "meshConfig.trustDomain",
            ),
            (
                "cluster ID",
                variable("ISTIO_META_CLUSTER_ID"),
                one(&mesh.settings.cluster_id),
                "global.multiCluster.clusterName",
            ),
            (
                "token's audience",
                audience,
                one(&mesh.settings.audience),
                "global.sds.token.aud",
            ),
        ];
        let mut problems = Vec::new();
        for (what, found, allowed, value) in settings {
            if let Some(found) = found.filter(|found| !allowed.iter().any(|one| one == *found)) {
                problems.push(format!(
                    "the {proxy}'s {what} is {found:.253}, not {}; set {value} in Istio's values, and restart the pod",
                    allowed.join(" or ")
                ));
            }
        }
        let is_own = |host: &str| self.dns_names.iter().any(|name| name == host);
        if let Some((host, port)) = address.filter(|(host, _)| is_own(host))
            && let Some(why) = check_port(mesh, host, port).await
        {
            problems.push(format!(
                "the {proxy} calls {host}:{port:.8}, but {why}; set {ca_value} in Istio's values, and restart the pod"
            ));
        }
        let namespace = pod["metadata"]["namespace"].as_str().unwrap_or_default();
        problems.extend(self.check_roots(mesh, namespace).await);
        problems.extend(check_ready(proxy, pod));
        problems
    }

    async fn check_roots(&self, mesh: &Mesh, namespace: &str) -> Option<String> {
        let name = format!("{namespace}/{}", roots::NAME);
        let path = CONFIG_MAPS.object(Some(namespace), roots::NAME).ok()?;
        let problem = match mesh.api.get::<Value>(&path).await {
            Ok(found) => {
                let pem = found["data"][roots::KEY].as_str().unwrap_or_default();
                let own = roots::digests(&self.server.issuer.bundle().roots());
                (roots::digests_in(pem.as_bytes()).is_disjoint(&own))
                    .then(|| "has no root of this cluster".to_owned())?
            }
            Err(error) if error.is_not_found() => "is missing".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        Some(format!(
            "the ConfigMap {name} {problem}; see namespace_selector, publish and `chancery status`"
        ))
    }
}

/// Compares the port with those of the Service that has this DNS name. If there is none, or this server may not read it, only
/// the proxy's readiness shows a wrong port.
async fn check_port(mesh: &Mesh, host: &str, port: &str) -> Option<String> {
    let labels = Vec::from_iter(host.split('.'));
    let [name, namespace, "svc", ..] = labels[..] else {
        return None;
    };
    let path = SERVICES.object(Some(namespace), name).ok()?;
    let service: Value = mesh.api.get(&path).await.ok()?;
    let ports = service["spec"]["ports"].as_array()?.iter();
    let ports = Vec::from_iter(ports.map(|one| one["port"].to_string()));
    (!ports.iter().any(|one| one == port))
        .then(|| format!("that Service has the port {}", ports.join(" or ")))
}

/// A sidecar is ready only when it has a certificate.
fn check_ready(proxy: &str, pod: &Value) -> Option<String> {
    let lists = ["containerStatuses", "initContainerStatuses"];
    let status = (lists.into_iter()).find_map(|list| named(&pod["status"][list], PROXY));
    let text = |key: &str| pod["metadata"][key].as_str().unwrap_or_default();
    status
        .is_none_or(|status| status["ready"] != true)
        .then(|| {
            format!(
                "the {proxy} is not ready; see `kubectl -n {} logs {} -c {PROXY}`",
                text("namespace"),
                text("name")
            )
        })
}

/// The node proxy on the node of a pod.
async fn ztunnel_beside(mesh: &Mesh, pod: &Value) -> Result<Option<Value>, Error> {
    let Some(node) = pod["spec"]["nodeName"].as_str().filter(|one| is_name(one)) else {
        return Ok(None);
    };
    let all = Resource::PODS.collection(None)?;
    let path = format!("{all}?fieldSelector=spec.nodeName%3D{node}");
    let list: Value = mesh.api.get(&path).await?;
    let is_ztunnel = |other: &&Value| {
        let (metadata, spec) = (&other["metadata"], &other["spec"]);
        let [namespace, account] = [&metadata["namespace"], &spec["serviceAccountName"]]
            .map(|value| value.as_str().unwrap_or_default());
        spec["nodeName"] == node
            && metadata["deletionTimestamp"].is_null()
            && (mesh.settings.node_proxies).contains(&format!("{namespace}:{account}"))
    };
    let mut pods = list["items"].as_array().into_iter().flatten();
    Ok(pods.find(is_ztunnel).cloned())
}

/// The container of a pod's proxy.
fn proxy_of(pod: &Value) -> Option<&Value> {
    let lists = ["containers", "initContainers"];
    (lists.into_iter()).find_map(|list| named(&pod["spec"][list], PROXY))
}

/// The item of a list with this `name`.
fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    list.as_array()?.iter().find(|item| item["name"] == name)
}
