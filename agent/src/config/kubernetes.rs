//! `[node_attestor.k8s_psat]` and `[workload_attestor.k8s]`. The keys have SPIRE's names.

use std::path::PathBuf;
use std::time::Duration;

use chancery_config::{
    ConfigFile, MINUTE, absolute_path, boolean, duration, integer, one_of, text,
};
use chancery_kubernetes::is_name;
use chancery_kubernetes::kubelet::{Credentials, Kubelet, SecurePort};

use crate::workload::{K8sSettings, PodSource};

/// Attestation by a projected service account token.
#[derive(Debug, Clone)]
pub(crate) struct K8sPsat {
    pub(crate) cluster: String,
    pub(crate) token_path: PathBuf,
}

#[rustfmt::skip]
pub(super) fn node_attestor(file: &mut ConfigFile) -> Option<K8sPsat> {
    let cluster = file.optional("node_attestor.k8s_psat.cluster", text(128), "none",
        "Name of this Kubernetes cluster in the servers' `node_attestors.k8s_psat.clusters`. The agent attests with its service account if there is no join token.");
    let token_path = file.or("node_attestor.k8s_psat.token_path", absolute_path(), "\"/var/run/secrets/tokens/spire-agent\"",
        "File with the projected service account token. Read at each attestation.");
    if !file.has_section("node_attestor.k8s_psat") {
        return None;
    }
    let cluster = file.needed("node_attestor.k8s_psat.cluster", cluster, "is required")?;
    Some(K8sPsat { cluster, token_path })
}

#[rustfmt::skip]
pub(super) fn workload_attestor(file: &mut ConfigFile) -> Option<K8sSettings> {
    let source: String = file.or("workload_attestor.k8s.source", one_of(&["kubelet", "api_server"]), "\"kubelet\"",
        "Where the agent reads the pods of its Kubernetes node. Without the section `[workload_attestor.k8s]`, workloads have no [`k8s` selectors](guides/kubernetes.md#selectors-of-pods).");
    let node_name = file.optional("workload_attestor.k8s.node_name", text(253), "the variable `node_name_env`",
        "Name of this Kubernetes node, and host name of its kubelet. Without one, the agent connects to 127.0.0.1 and accepts any name in the kubelet's certificate.");
    let variable = file.or("workload_attestor.k8s.node_name_env", text(253), "\"MY_NODE_NAME\"",
        "Environment variable that holds the name of this Kubernetes node.");
    let node_name = node_name.or_else(|| std::env::var(&variable).ok().filter(|name| !name.is_empty()));
    let kubelet = kubelet(file, node_name.clone());
    let source = match (source.as_str(), node_name) {
        ("kubelet", _) => Some(PodSource::Kubelet(kubelet)),
        (_, name) => file.needed(
            "workload_attestor.k8s.node_name",
            name.filter(|name| is_name(name)).map(|node_name| PodSource::ApiServer { node_name }),
            &format!("source = \"api_server\" needs the name of this node; set this key or the variable {variable}"),
        ),
    };
    let settings = K8sSettings {
        kubeconfig: file.optional("workload_attestor.k8s.kube_config_file", absolute_path(), "the pod's service account",
            "Credentials for the API server."),
        attempts_max: file.or("workload_attestor.k8s.max_poll_attempts", integer(1, 1_000), "60",
            "How often the agent looks for a container that is not in its pod's status yet."),
        interval: file.or("workload_attestor.k8s.poll_retry_interval", duration(Duration::from_millis(10), MINUTE), "\"500ms\"",
            "Pause between the attempts of `max_poll_attempts`, and shortest time between two requests for the pods."),
        has_container_selectors: !file.or("workload_attestor.k8s.disable_container_selectors", boolean(), "false",
            "Omits `container-name` and `container-image`, and does not wait for the container's status. For `postStart` hooks that wait for an SVID."),
        has_namespace_labels: file.or("workload_attestor.k8s.enable_namespace_labels", boolean(), "false",
            "Adds the selectors `ns-label`. The agent needs the permission to get namespaces."),
        attests_ephemeral_containers: file.or("workload_attestor.k8s.attest_ephemeral_containers", boolean(), "false",
            "Gives ephemeral containers the selectors of their pod. Everybody who may run `kubectl debug` then gets the pod's identity."),
        source: source?,
    };
    file.has_section("workload_attestor.k8s").then_some(settings)
}

#[rustfmt::skip]
fn kubelet(file: &mut ConfigFile, host: Option<String>) -> Kubelet {
    let port = file.optional("workload_attestor.k8s.kubelet_secure_port", integer(1, 65_535), "`10250`",
        "The kubelet's port with TLS.");
    let read_only = file.optional("workload_attestor.k8s.kubelet_read_only_port", integer(1, 65_535), "none",
        "Uses this port of 127.0.0.1 instead, without TLS and credentials.");
    let ca_file = file.or("workload_attestor.k8s.kubelet_ca_path", absolute_path(), "\"/var/run/secrets/kubernetes.io/serviceaccount/ca.crt\"",
        "CA certificates of the kubelet.");
    let is_unverified = file.or("workload_attestor.k8s.skip_kubelet_verification", boolean(), "false",
        "Accepts any certificate of the kubelet. Prefer `source = \"api_server\"`.");
    let token = file.or("workload_attestor.k8s.token_path", absolute_path(), "\"/var/run/secrets/kubernetes.io/serviceaccount/token\"",
        "Token for the kubelet.");
    let certificate = file.optional("workload_attestor.k8s.certificate_path", absolute_path(), "none",
        "Client certificate for the kubelet, instead of the token.");
    let key = file.optional("workload_attestor.k8s.private_key_path", absolute_path(), "required with `certificate_path`",
        "Private key of that certificate.");
    let is_anonymous = file.or("workload_attestor.k8s.use_anonymous_authentication", boolean(), "false",
        "Sends no credentials to the kubelet.");
    if certificate.is_some() != key.is_some() {
        file.report("workload_attestor.k8s.private_key_path", "must be set together with certificate_path; set both or neither");
    }
    if port.is_some() && read_only.is_some() {
        file.report("workload_attestor.k8s.kubelet_read_only_port", "cannot be used with kubelet_secure_port; remove one");
    }
    let credentials = match certificate.zip(key) {
        _ if is_anonymous => Credentials::Anonymous,
        Some((certificate, key)) => Credentials::Certificate(certificate, key),
        None => Credentials::Token(token),
    };
    let ca_file = (!is_unverified).then_some(ca_file);
    let secure = SecurePort { host, port: port.unwrap_or(10_250), ca_file, credentials };
    read_only.map_or(Kubelet::Secure(secure), Kubelet::ReadOnly)
}
