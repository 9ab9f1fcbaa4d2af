"""Steps that check both attestors against the real API server and kubelet.

With SPIRE_AGENT set to a stock spire-agent, they compare selectors with it, and record the responses and SPIRE's
selectors in tests/vectors/kubernetes for `make test`.
"""

import base64
import json
import os
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from cluster import PKI, SERVERS, SOCKETS, Api, agent, agent_folder, apply, get, kubectl, logged, pod_token, process, until, until_serving

SPIRE_AGENT = os.environ.get("SPIRE_AGENT")
ATTESTED = "PID attested to have selectors"


def record(name: str, value: Any) -> None:
    if SPIRE_AGENT:
        Path(f"tests/vectors/kubernetes/{name}.json").write_text(json.dumps(value, indent=1, sort_keys=True) + "\n")


def expired(token: str) -> str:
    """The same token as the API server would have signed it a day ago."""
    header, payload, _ = token.split(".")
    claims = json.loads(base64.urlsafe_b64decode(payload + "=="))
    claims |= {name: claims[name] - 86400 for name in ("iat", "nbf", "exp")}
    signed = header.encode() + b"." + base64.urlsafe_b64encode(json.dumps(claims).encode()).rstrip(b"=")
    signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", PKI / "sa.key"], input=signed)
    return (signed + b"." + base64.urlsafe_b64encode(signature).rstrip(b"=")).decode()


def bad_tokens() -> None:
    valid = pod_token("valid", "node2")
    cases = {
        "valid": (valid, f"/spire/agent/k8s_psat/default/{get('node node2')['metadata']['uid']}"),
        "audience": (pod_token("valid", "node2", audience="other"), "is invalid for the target audiences"),
        "expired": (expired(valid), "token has expired"),
        "deleted": (pod_token("deleted", "node2"), "token has been invalidated"),
        "account": (pod_token("account", "node2", account="default"), "is not an allowed service account"),
        "unbound": (kubectl("-n chancery create token chancery-agent --audience spire-server").strip(), "missing pod name"),
    }
    kubectl("-n chancery delete pod deleted --force")
    reviews = {}
    for name, (token, expected) in cases.items():
        with agent(name, token) as log:
            until(expected, lambda: expected in log.read_text(), 60)
            assert token not in log.read_text()
        review = {"spec": {"token": token, "audiences": ["spire-server"]}}
        reviews[name] = Api().post("/apis/authentication.k8s.io/v1/tokenreviews", review)["status"]
    objects = {"pod": get("-n chancery pod valid"), "node": get("node node2"), "namespace": get("namespace chancery")}
    record("api-server", {"reviews": reviews} | objects)


def start_spire(stack: ExitStack, program: str) -> Path:
    folder = agent_folder("spire", pod_token("spire", "node-spire"))
    kubelet = {"kubelet_ca_path": f"{PKI}/ca.crt", "certificate_path": f"{PKI}/admin.crt", "private_key_path": f"{PKI}/admin.key"}
    plugins = {
        "NodeAttestor": [{"k8s_psat": {"plugin_data": {"cluster": "default", "token_path": f"{folder}/token"}}}],
        "KeyManager": [{"memory": {"plugin_data": {}}}],
        "WorkloadAttestor": [{"k8s": {"plugin_data": kubelet | {"enable_namespace_labels": True}}}],
    }
    (folder / "agent.conf").write_text(json.dumps({"agent": {"trust_domain": "example.org"}, "plugins": plugins}))
    flags = f"-config {folder}/agent.conf -dataDir {folder}/data -trustBundle {folder}/bundle -serverAddress {SERVERS} -serverPort 8081"
    flags += f" -socketPath {SOCKETS}/spire.sock -logLevel debug -logFormat json"
    return stack.enter_context(process(folder / "log", program, "run", *flags.split()))


def selectors_of(container: str, name: str, log: Path) -> list[str]:
    """Calls the agent `name` from a container of the pod `probe`, and returns the k8s selectors that it logs."""
    before = len(logged(log, ATTESTED))
    kubectl(f"exec probe -c {container} -- sh -c", f"SPIFFE_ENDPOINT_SOCKET=unix:///sockets/{name}.sock timeout 3 workload x; true")
    line = until("attestation", lambda: logged(log, ATTESTED)[before:], 30)[-1]
    if name == "spire":
        return sorted(selector["value"] for selector in line["selectors"])
    return sorted(re.findall(r'"k8s:(.*?)"', line["selectors"]))


def selectors() -> None:
    base = {"image": "localhost/busybox:1", "volumeMounts": [{"name": "sockets", "mountPath": "/sockets"}]}
    apply("ConfigMap", "owner")
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": get("configmap owner")["metadata"]["uid"]}
    spec = {
        "initContainers": [base | {"name": "init", "restartPolicy": "Always"}],
        "containers": [base | {"name": "main"}],
        "volumes": [{"name": "sockets", "hostPath": {"path": SOCKETS}}],
    }
    apply("Pod", "probe", {"labels": {"app.kubernetes.io/name": "probe", "empty": ""}, "ownerReferences": [owner]}, spec=spec)
    kubectl("wait pod/probe --for condition=Ready --timeout 2m")
    kubectl("patch pod probe --subresource ephemeralcontainers -p", json.dumps({"spec": {"ephemeralContainers": [base | {"name": "debug"}]}}))
    names = ("main", "init", "debug")
    cgroups = {name: until(name, lambda: kubectl(f"exec probe -c {name} -- cat /proc/self/cgroup")) for name in names}

    (PKI / "admin.conf").chmod(0o600)
    common = f'[workload_attestor.k8s]\nenable_namespace_labels = true\nattest_ephemeral_containers = true\nkube_config_file = "{PKI}/admin.conf"\n'
    certificate = f'certificate_path = "{PKI}/admin.crt"\nprivate_key_path = "{PKI}/admin.key"\n'
    sources = {
        "certificate": f'{certificate}kubelet_ca_path = "{PKI}/ca.crt"',
        "read-only": "kubelet_read_only_port = 10255",
        "api-server": 'source = "api_server"\nnode_name = "node1"',
        "unknown-ca": f'{certificate}kubelet_ca_path = "{PKI}/../agent-unknown-ca/bundle"\nmax_poll_attempts = 1',
    }
    with ExitStack() as stack:
        logs = {name: stack.enter_context(agent(name, pod_token(name, f"node-{name}"), common + more)) for name, more in sources.items()}
        if SPIRE_AGENT:
            logs["spire"] = start_spire(stack, SPIRE_AGENT)
        for name in logs:
            until_serving(name)
        unknown = logs.pop("unknown-ca")
        assert not selectors_of("main", "unknown-ca", unknown) and "certificates; kubelet_ca_path must" in unknown.read_text()
        containers = {}
        for container in names:
            # SPIRE does not attest ephemeral containers.
            found = {name: selectors_of(container, name, log) for name, log in logs.items() if (name, container) != ("spire", "debug")}
            assert all(each == found["certificate"] and f"container-name:{container}" in each for each in found.values()), found
            containers[container] = {"cgroups": cgroups[container], "spire_selectors": found.get("spire")}
    pod = next(pod for pod in json.loads(kubectl("get --raw /api/v1/nodes/node1/proxy/pods"))["items"] if pod["metadata"]["name"] == "probe")
    del pod["metadata"]["managedFields"], pod["metadata"]["annotations"]
    record("kubelet", {"pod": pod, "containers": containers, "namespace": get("namespace default")})
