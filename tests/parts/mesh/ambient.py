"""Sends the requests of ztunnel and of many sidecars with the client in `client`. The tokens are real, from pods on Nodes without a kubelet."""

import json
from collections import Counter
from functools import cache
from pathlib import Path

from cluster import DIR, Api, Json, apply, failure, get, kubectl, run, until
from installation import SERVERS, published_roots
from page import save, shell
from release import CHART_FILE
from traffic import no_failed_request

PODS = 200


def spiffe_id(name: str, namespace: str = "ambient") -> str:
    return f"spiffe://example.org/ns/{namespace}/sa/{name}"


def token(api: Api, pod: Json, audience: str = "istio-ca") -> str:
    bound = {"kind": "Pod", "apiVersion": "v1", "name": pod["metadata"]["name"]}
    path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/serviceaccounts/{pod['spec']['serviceAccountName']}/token"
    return str(api.post(path, {"spec": {"audiences": [audience], "boundObjectRef": bound}})["status"]["token"])


def create_pod(api: Api, name: str, node: str, labels: Json | None = None) -> Json:
    """It has a service account of the same name."""
    api.post("/api/v1/namespaces/ambient/serviceaccounts", {"metadata": {"name": name}})
    spec = {"nodeName": node, "serviceAccountName": name, "tolerations": [{"operator": "Exists"}], "containers": [{"name": "c", "image": "none"}]}
    return dict(api.post("/api/v1/namespaces/ambient/pods", {"metadata": {"name": name, "labels": labels}, "spec": spec}))


@cache
def ztunnel() -> Json:
    """The pod of Istio's DaemonSet on node-a."""
    return dict(until("ztunnel's pod", lambda: get("-n istio-system pods -l app=ztunnel --field-selector spec.nodeName=node-a")["items"])[0])


def ztunnel_request(api: Api, wanted: str) -> Json:
    [source] = next(volume for volume in ztunnel()["spec"]["volumes"] if volume["name"] == "istio-token")["projected"]["sources"]
    return {"token": token(api, ztunnel(), source["serviceAccountToken"]["audience"])} | impersonating(wanted)


def impersonating(wanted: str) -> Json:
    return {"id": wanted, "metadata": {"ImpersonatedIdentity": wanted}}


def sidecar_request(api: Api, pod: Json) -> Json:
    return {"token": token(api, pod), "id": spiffe_id(pod["metadata"]["name"]), "metadata": {"CertSigner": ""}}


def send(requests: list[Json], attempts: int = 1) -> list[Json]:
    """With the address and the cluster ID that Istio's chart gives to ztunnel."""
    settings = {variable["name"]: variable.get("value") for variable in ztunnel()["spec"]["containers"][0]["env"]}
    host, port = settings["CA_ADDRESS"].split(":")
    (DIR / "mesh-roots.pem").write_text("\n".join(published_roots("istio-system")))
    defaults = {"address": f"{host}.cluster.local:{port}", "cluster": settings["ISTIO_META_CLUSTER_ID"]}
    words = [DIR / "client", "-roots", DIR / "mesh-roots.pem", "-name", host, "-attempts", str(attempts)]
    return list(json.loads(run(*words, stdin=json.dumps([defaults | request for request in requests]))))


def expect(request: Json, code: str, text: str = "") -> None:
    [result] = send([request])
    assert result["code"] == code and text in result["message"], (code, text, result)


def eventually(request: Json, code: str) -> None:
    until(code, lambda: send([request])[0]["code"] == code, 90)


def report(what: str, results: list[Json]) -> None:
    seconds = sorted(result["seconds"] for result in results)
    retried = sum(result["attempts"] > 1 for result in results)
    print(f"{len(results)} {what}: median {seconds[len(seconds) // 2]:.2f} s, slowest {seconds[-1]:.2f} s, {retried} retried")
    assert all(result["code"] == "OK" for result in results), Counter((result["code"], result["message"]) for result in results)


def ambient_mode() -> None:
    run("env", "CGO_ENABLED=0", "go", "-C", Path("tests/parts/mesh/client").resolve(), "build", "-buildvcs=false", "-o", DIR / "client")
    save("ambient.yaml", "ztunnel.yaml")
    with no_failed_request():
        shell(f"helm upgrade chancery {CHART_FILE} -n chancery --reset-then-reuse-values --wait -f ambient.yaml")
    # The scheduler needs the capacity. Without the kubelet's version, istiod stops using native sidecars, and applications start before their proxies.
    status = {"capacity": {"cpu": "8", "memory": "8Gi", "pods": "500"}, "nodeInfo": get("node node1")["status"]["nodeInfo"]}
    for node in ("node-a", "node-b"):
        apply("Node", node, {"labels": {"kubernetes.io/os": "linux", "kubelet": "none"}}, status=status)
    shell("helm install ztunnel istio/ztunnel -n istio-system -f ztunnel.yaml")
    apply("Namespace", "ambient", {"labels": {"istio.io/dataplane-mode": "ambient"}})
    api = Api()
    create_pod(api, "first", "node-a")
    expect(ztunnel_request(api, spiffe_id("first")), "OK")


def many_pods() -> None:
    """Each new pod calls one of the servers from an address of its own. Then ztunnel starts on their node."""
    run("ip", "address", "replace", "10.245.0.0/24", "dev", "lo")
    servers = [f"{SERVERS.pod(number)['status']['podIP']}:15012" for number in range(3)]
    with no_failed_request():
        api = Api()
        pods = [create_pod(api, f"p{number}", "node-a") for number in range(PODS)]
        requests = [sidecar_request(api, pod) | {"address": servers[number % 3], "source": f"10.245.0.{number + 1}"} for number, pod in enumerate(pods)]
        report("sidecars at once", send(requests, attempts=5))
        first = ztunnel_request(Api(), "")
        report("requests of one ztunnel", send([first | impersonating(request["id"]) for request in requests]))


def refused_tokens() -> None:
    api = Api()
    pod = create_pod(api, "tokens", "node-a")
    request = sidecar_request(api, pod)
    expect(request, "OK")
    expect(request | {"token": ""}, "Unauthenticated", "no bearer token")
    expect(request | {"token": token(api, pod, "spire-server")}, "Unauthenticated", "token is refused")
    expect(request | {"token": kubectl("-n ambient create token tokens --audience istio-ca").strip()}, "Unauthenticated", "token is refused")
    kubectl("-n ambient delete pod tokens --force")
    eventually(request, "Unauthenticated")


def refused_requests() -> None:
    api = Api()
    request = sidecar_request(api, create_pod(api, "requests", "node-a"))
    expect(request, "OK")
    expect(request | {"cluster": "another"}, "InvalidArgument")
    expect(request | {"csr": "not a CSR"}, "InvalidArgument")
    expect(request | {"metadata": {"CertSigner": "example.org/signer"}}, "InvalidArgument", "CertSigner")
    expect(request | {"id": request["id"].replace("example.org", "cluster.local")}, "InvalidArgument", "is not of the trust domain")
    expect(request | {"id": spiffe_id("first")}, "Unavailable", "has no entry with the ID")
    expect(request | impersonating(spiffe_id("first")), "PermissionDenied", "is not in node_proxies")


def refused_impersonation() -> None:
    api = Api()
    expect(sidecar_request(api, create_pod(api, "elsewhere", "node-b")), "OK")
    create_pod(api, "outside", "node-a", {"istio.io/dataplane-mode": "none"})
    request = ztunnel_request(api, spiffe_id("first"))
    for wanted in (spiffe_id("elsewhere"), spiffe_id("outside"), spiffe_id("web", "prod")):
        expect(request | impersonating(wanted), "Unavailable", "has no entry with the ID")
    expect(request | impersonating(spiffe_id("first").replace("example.org", "other.test")), "InvalidArgument", "is not of the trust domain")
    expect(request | {"id": spiffe_id("elsewhere")}, "InvalidArgument")
    assert "Istio: " in failure(lambda: SERVERS.chancery("k8s check ambient/outside"))


def refused_selectors() -> None:
    """No agent checks the container's name."""
    rule = {"spiffeIDTemplate": spiffe_id("picky"), "podSelector": {"matchLabels": {"app": "picky"}}, "workloadSelectorTemplates": ["k8s:container-name:c"]}
    apply("ClusterSPIFFEID", "picky", spec=rule)
    api = Api()
    request = sidecar_request(api, create_pod(api, "picky", "node-a", {"app": "picky", "istio.io/dataplane-mode": "none"}))
    eventually(request, "PermissionDenied")
    expect(request, "PermissionDenied", "selector")
    kubectl("delete clusterspiffeid picky")


def locks() -> None:
    api = Api()
    own = sidecar_request(api, create_pod(api, "locked", "node-a"))
    impersonated = ztunnel_request(api, own["id"])
    elsewhere = sidecar_request(api, create_pod(api, "unlocked", "node-b"))
    for target in (own["id"], "spiffe://example.org/spire/istio/default/node/node-a"):
        for request in (own, impersonated):
            eventually(request, "OK")
        SERVERS.chancery(f"lock -spiffeID {target} -reason test")
        for request in (own, impersonated):
            expect(request, "PermissionDenied", "locked")
        expect(elsewhere, "OK")
        SERVERS.chancery(f"unlock -spiffeID {target}")
    eventually(own, "OK")
    logs = "".join(SERVERS.kubectl(f"exec chancery-server-{number} -- chancery audit export") for number in range(3))
    assert '"istio_refused"' in logs and "spiffe://example.org/spire/istio/default/pod/ambient/locked" in logs


def remove_ambient() -> None:
    run("helm", "uninstall", "ztunnel", "-n", "istio-system")
    kubectl("delete node node-a node-b")
    kubectl("-n ambient delete pods --all --force --wait=false")
    kubectl("delete namespace ambient --wait=false")
    shell("set_chancery --set-json 'istio.nodeProxies=[]'")
    assert [rule["metadata"]["name"] for rule in get("clusterspiffeids")["items"]] == ["chancery-istio-proxies"]
