"""A release with the values of a strict platform, and the guides that need them."""

import json
import re
import socket
from pathlib import Path

from cluster import DIR, Json, apply, failure, get, kubectl, run, until
from release import CSI_DRIVER, Release, examples, release

USER = 1000680000
SOCKETS = Path("/run/chancery-agent/platform")
ADMIN = Path("/run/chancery-agent/platform-admin")
ID = "spiffe://example.org/ns/tenant/sa/default"
RESTRICTED = {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
VALUES: Json = {
    "trustDomain": "example.org",
    "dev": True,
    "gitOps": True,
    "registrar": {"className": "platform"},
    "server": {
        "podSecurityContext": {"runAsUser": USER, "runAsGroup": 0, "fsGroup": USER},
        "extraBundleConfigMaps": [{"name": "tenant/roots"}],
    },
    "agent": {
        "namespace": "platform-agents",
        "createNamespace": True,
        "podSecurityContext": {"runAsUser": USER + 1},
        "socketDir": str(SOCKETS),
        "adminSocketDir": str(ADMIN),
        "authorizedDelegates": ["spiffe://example.org/cilium-agent"],
    },
    "csiDriver": CSI_DRIVER | {"enabled": True},
    "identities": {"clusterSPIFFEIDs": {"default": {"allPods": True, "spiffeIDTemplate": ID.replace("tenant", "{{ .PodMeta.Namespace }}")}}},
}


def platform() -> None:
    apply("Namespace", "tenant", RESTRICTED)
    with release("platform") as servers:
        apply("Namespace", "platform", RESTRICTED)
        servers.helm(VALUES)
        run("helm", "test", "chancery", "-n", "platform")
        assert "test" not in kubectl("get clusterstaticentries")
        assert get("-n tenant configmap roots")["data"]["bundle.crt"].count("BEGIN") >= 1
        restricted_pod()
        agent_endpoints()
        secret = get("-n platform secret chancery-cluster-secret")["data"]
        replace_volume(servers)
        endpoints(servers)
        assert get("-n platform secret chancery-cluster-secret")["data"] == secret
        kubectl("delete namespace tenant")


def restricted_pod() -> None:
    def create(example: str) -> str:
        return run("kubectl", "-n", "tenant", "create", "-f", "-", stdin=re.sub("image: .*", "image: localhost/busybox:1", example))

    with_host_path, with_csi = examples("guides/kubernetes.md", "yaml")[1:3]
    assert "hostPath" in failure(lambda: create(with_host_path))
    create(with_csi)
    kubectl("-n tenant wait pod/web --for condition=Ready --timeout 2m")
    for name in ("api.sock", "spire-agent.sock", "socket"):
        script = f"echo state | SPIFFE_ENDPOINT_SOCKET=unix:///run/spiffe/{name} timeout 60 workload ''"
        assert kubectl("-n tenant exec web -- sh -c", script).startswith(f"ok {ID} "), name
    kubectl("-n tenant delete pod web --now")


def agent_endpoints() -> None:
    assert SOCKETS.stat().st_uid == ADMIN.stat().st_uid == USER + 1
    assert "spiffe://example.org/spire/agent/" in run("chancery-agent", "debug", "getinfo", "-socketPath", ADMIN / "admin.sock")
    pod = get("-n platform-agents pods -l app.kubernetes.io/component=agent")["items"][0]
    port = next(port["containerPort"] for port in pod["spec"]["containers"][0]["ports"] if port["name"] == "metrics")
    assert 'chancery_agent_condition{name="svids_missing"} 0' in run("curl", "-fsS", f"http://{pod['status']['podIP']}:{port}/metrics")


def endpoints(servers: Release) -> None:
    """Follows docs/guides/oidc.md. The cluster has no ingress controller, so the requests go to the Services."""

    def address(name: str) -> str:
        return socket.gethostbyname(f"chancery-{name}.platform.svc.cluster.local")

    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=oidc -addext subjectAltName=DNS:oidc.example.org"
    run("openssl", *request.split(), "-addext", "basicConstraints=CA:FALSE", "-keyout", DIR / "tls.key", "-out", DIR / "tls.crt")
    install, fetch = examples("guides/oidc.md", "sh", "## On Kubernetes")[:2]
    servers.shell(install)
    page = servers.shell(fetch.replace("curl ", f"curl --cacert tls.crt --resolve oidc.example.org:443:{address('oidc')} "))
    assert json.loads(page)["jwks_uri"] == "https://oidc.example.org/keys"
    assert get("-n platform ingress chancery-oidc")["spec"]["rules"][0]["host"] == "oidc.example.org"

    servers.helm({"federation": {"enabled": True}, "admin": {"enabled": True}})
    assert json.loads(run("curl", "-fsS", "--insecure", f"https://{address('federation')}/"))["keys"]
    (DIR / "platform.pem").write_text(servers.chancery("bundle show"))
    context = ["context", "add", "platform", "-server", f"{address('admin')}:443", "-trustBundle", DIR / "platform.pem"]
    assert "with 3 nodes" in run("env", f"XDG_CONFIG_HOME={DIR}", "chancery", *context, "-force")


def replace_volume(servers: Release) -> None:
    """A new member needs the cluster secret that the others have."""
    before = servers.members()
    servers.add_volumes(1)
    servers.delete_for_replacement("pvc/data-chancery-server-1 pod/chancery-server-1")
    until("new member", lambda: len(now := servers.members()) == 3 and len(now & before) == 2)
