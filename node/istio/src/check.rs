//! Explains whether the proxy of a pod gets a certificate.
//!
//! A refusal is known only to the server that gave it. So this derives the request from the pod, and decides it again.

use chancery_identity::id::SpiffeId;
use chancery_kubernetes::{Error, Resource};
use chancery_registrar::Report;
use serde_json::Value;

use crate::ca::{IstioCa, Mesh};
use crate::entries::Question;
use crate::roots::{self, CONFIG_MAPS};
use crate::tokens::Caller;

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
        let containers =
            ["containers", "initContainers"].map(|list| named(&spec[list], "istio-proxy"));
        let sidecar = containers.into_iter().flatten().next();
        let mut problems = Vec::from_iter(self.check_allowed().err());
        match sidecar {
            Some(container) => {
                problems.extend(self.check_sidecar(mesh, spec, container));
                problems.extend(self.check_roots(mesh, namespace).await);
            }
            None if mesh.settings.node_proxies.is_empty() => problems
                .push("the pod has no container istio-proxy, and node_proxies is empty".to_owned()),
            None => {}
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
                let proxy = sidecar.map_or("its node's ztunnel", |_| "its sidecar");
                let finding = format!("Istio: {proxy} can get a certificate for {id}");
                report.findings.push(finding);
                report.spiffe_ids.insert(id.to_string());
            }
            result => problems.extend(result.err()),
        }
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

    /// What Istio has injected, where it differs from this cluster's settings.
    fn check_sidecar(&self, mesh: &Mesh, spec: &Value, container: &Value) -> Vec<String> {
        let variable = |name| named(&container["env"], name)?["value"].as_str();
        let host =
            variable("CA_ADDR").map(|text| text.rsplit_once(':').map_or(text, |(host, _)| host));
        let audience = named(&spec["volumes"], "istio-token").and_then(|volume| {
            volume["projected"]["sources"][0]["serviceAccountToken"]["audience"].as_str()
        });
        let trust_domain = [self.server.issuer.trust_domain().to_string()];
        let one = std::slice::from_ref;
        let settings = [
            ("CA", host, &self.dns_names[..], "global.caAddress"),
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
                    "the sidecar's {what} is {found:.253}, not {}; set {value} in Istio's values, and restart the pod",
                    allowed.join(" or ")
                ));
            }
        }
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

/// The item of a list with this `name`.
fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    list.as_array()?.iter().find(|item| item["name"] == name)
}
