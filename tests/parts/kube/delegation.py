"""Steps that check the SVID store for Secrets and the Broker API against the real API server and kubelet."""

import base64
import json
import re
import subprocess
from pathlib import Path

from cluster import DIR, PKI, SOCKETS, agent, apply, chancery, failure, get, kubectl, pod_token, run, until, until_serving

BROKER = "spiffe://example.org/broker"
CREDENTIALS = f'kube_config_file = "{PKI}/admin.conf"'


def agent_id(node: str) -> str:
    return f"spiffe://example.org/spire/agent/k8s_psat/default/{get(f'node {node}')['metadata']['uid']}"


def secret_store() -> None:
    (PKI / "admin.conf").chmod(0o600)
    page = Path("docs/guides/agent/files.md").read_text().replace("\\\n", "")
    with agent("store", pod_token("store", "node-store"), f"[svid_store.k8s_secret]\n{CREDENTIALS}") as log:
        until_serving("store")
        create = re.findall(r"^chancery (.*k8s_secret:name:ingress-tls)$", page, re.M)[0].replace("spiffe://example.org/host", agent_id("node-store"))
        apply("Secret", "ingress-tls", stringData={"mine": "1"})
        chancery(create)
        until("refusal", lambda: "does not have the label" in log.read_text())
        assert list(get("secret ingress-tls")["data"]) == ["mine"]
        kubectl("delete secret ingress-tls")
        first = until("Secret", lambda: get("secret ingress-tls"))
        assert first["type"] == "kubernetes.io/tls" and sorted(first["data"]) == ["ca.crt", "tls.crt", "tls.key"]
        names = run("openssl", "x509", "-noout", "-ext", "subjectAltName", stdin=base64.b64decode(first["data"]["tls.crt"]).decode())
        assert "spiffe://example.org/ingress" in names
        kubectl("annotate secret ingress-tls note=kept")
        chancery(create.replace("entry create", "entry update") + " -dns ingress.example.org")
        until("renewal", lambda: get("secret ingress-tls")["data"]["tls.key"] != first["data"]["tls.key"])
        assert get("secret ingress-tls")["metadata"]["annotations"] == {"note": "kept"}
        chancery("entry delete -entryID ingress")
        until("deletion", lambda: not kubectl("get secret ingress-tls --ignore-not-found"))
        assert "NotFound" in failure(lambda: get("secret ingress-tls"))


def field(number: int, value: bytes | str) -> bytes:
    """A length-delimited protobuf field of less than 16 KiB."""
    data = value.encode() if isinstance(value, str) else value
    length = [len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7]
    return bytes([number << 3 | 2, *length]) + data


def fetch(resource: str, key: str = "", uid: str = "") -> str:
    """Calls FetchJWTSVID for an object. Returns the paths of its SPIFFE IDs, or the gRPC status."""
    plural, group = resource.split(".", 1)
    namespace, _, name = key.rpartition("/")
    reference = field(1, field(1, plural) + field(2, group)) + (field(2, field(1, namespace) + field(2, name)) if key else b"") + field(3, uid)
    message = field(1, field(1, field(1, "type.googleapis.com/spiffe.broker.KubernetesObjectReference") + field(2, reference))) + field(2, "db")
    command = f"curl -sS --insecure --http2 --include --cert {DIR}/broker/svid.pem --key {DIR}/broker/svid.key --data-binary @-"
    command += " -H content-type:application/grpc -H broker.spiffe.io:true https://127.0.0.1:18443/spiffe.broker.API/FetchJWTSVID"
    response = subprocess.check_output(command.split(), input=bytes(1) + len(message).to_bytes(4, "big") + message)
    found = re.findall(rb"spiffe://example.org(/[a-z]+)", response) or re.findall(rb"grpc-status: \d+", response)
    return b" ".join(found).decode()


def broker() -> None:
    (PKI / "admin.conf").chmod(0o600)
    types = '[{ type_url = "*", allow_over_tcp = true }]'
    more = f"""
        broker = {{ bind_address = "127.0.0.1:18443", access_policy = "enforced", brokers = [{{ id = "{BROKER}", allowed_reference_types = {types}SCOPE }}] }}
        [workload_attestor.k8s]
        source = "api_server"
        node_name = "node1"
        {CREDENTIALS}
    """
    token = pod_token("broker", "node-broker")
    entries = {
        "broker": "unix:uid:0",
        "server": "k8s:ns:chancery -selector k8s:pod-name:chancery-server-0",
        "remote": "k8s:pod-name:broker",
        "set": "k8s:resource:statefulsets.apps -selector k8s:key:chancery/chancery-server -selector k8s:kind:StatefulSet",
        "node": "k8s:apiVersion:v1 -selector k8s:key:node1",
    }
    for name, selectors in entries.items():
        chancery(f"entry create -parentID {agent_id('node-broker')} -spiffeID spiffe://example.org/{name} -selector {selectors}")
    invalid, not_found, denied = (f"grpc-status: {code}" for code in (3, 5, 7))
    with agent("broker", token, more.replace("SCOPE", "")):
        until_serving("broker")
        run("chancery-agent", "exec", "-socketPath", f"{SOCKETS}/broker.sock", "-write", DIR / "broker", "-once", "-timeout", "30s")
        assert fetch("pods.core", "chancery/chancery-server-0") == denied
        rule = {"apiGroups": ["", "apps"], "resources": ["pods", "nodes", "statefulsets"], "verbs": ["impersonate-via-spire"]}
        role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "broker"}, "rules": [rule]}
        run("kubectl", "apply", "-f", "-", stdin=json.dumps(role))
        kubectl(f"create clusterrolebinding broker --clusterrole broker --user {BROKER}")
        until("permission", lambda: fetch("pods.core", "chancery/chancery-server-0") == "/server")
        for arguments, expected in [
            (("pods.core", "", get("-n chancery pod chancery-server-0")["metadata"]["uid"]), "/server"),
            (("pods.core", "chancery/chancery-server-0", "another"), not_found),
            (("pods.core", "chancery/broker"), not_found),
            (("statefulsets.apps", "chancery/chancery-server"), "/set"),
            (("statefulsets.apps", "", get("-n chancery statefulset chancery-server")["metadata"]["uid"]), "/set"),
            (("statefulsets.apps", "chancery-server"), invalid),
            (("nodes.core", "node1"), "/node"),
            (("nodes.core", "node1?watch=1"), invalid),
            (("things.example.org", "a"), invalid),
            (("namespaces.core", "default"), denied),
        ]:
            assert fetch(*arguments) == expected, (arguments, fetch(*arguments))
    with agent("broker", token, more.replace("SCOPE", ', pod_reference_scope = "cluster"')):
        until_serving("broker")
        assert fetch("pods.core", "chancery/broker") == "/remote"
