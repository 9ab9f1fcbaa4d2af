"""The mesh's workloads, which call each other all the time, and what their requests and proxies show."""

import base64
import json
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from cluster import DIR, Json, apply, failure, get, kubectl, run, until
from page import shell

LOGS = DIR / "traffic"
WEB = "http://web.prod/cgi-bin/caller"
SHOP = "http://shop.prod/cgi-bin/caller"
GATEWAY = "http://gateway.istio-ingress/cgi-bin/caller"
# Responds with the SPIFFE ID that the sidecar has verified. Logs one line for each of its own requests, in a folder that outlasts the pod.
APP = r"""
    busybox mkdir -p /www/cgi-bin
    printf '#!/bin/sh\necho\necho "${HTTP_X_FORWARDED_CLIENT_CERT##*URI=}"\n' >/www/cgi-bin/caller
    busybox chmod +x /www/cgi-bin/caller
    busybox httpd -p 8080 -h /www
    trap exit TERM
    while sleep 0.25; do
        for url in "$@"; do
            if caller=$(timeout 30 busybox wget -q -O - "$url" 2>&1); then echo "ok $url $caller"; else echo "failed $url $(busybox date +%T)" $caller; fi
        done >>"/logs/$HOSTNAME"
    done
"""


def istio_object(kind: str, name: str, **spec: object) -> None:
    manifest = {"apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": {"name": name, "namespace": "prod"}, "spec": spec}
    until(kind, lambda: run("kubectl", "apply", "-f", "-", stdin=json.dumps(manifest)))


def deploy(namespace: str, name: str, *urls: str, annotations: Json | None = None, script: str = "") -> None:
    """A Deployment, with a Service and a service account of the same name. It runs the script, and then calls the URLs."""
    LOGS.mkdir(exist_ok=True)
    container = {
        "name": "app",
        "image": "localhost/busybox:1",
        "command": ["sh", "-c", script + APP, "app", *urls],
        "volumeMounts": [{"name": "logs", "mountPath": "/logs"}],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10},
        # A pod that stops must respond until its callers' proxies have dropped it.
        "lifecycle": {"preStop": {"sleep": {"seconds": 15}}},
    }
    pod = {"serviceAccountName": name, "containers": [container], "volumes": [{"name": "logs", "hostPath": {"path": str(LOGS)}}]}
    labels = {"app": name}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}}
    apply("ServiceAccount", name, {"namespace": namespace})
    ports = [{"name": "http", "port": 80, "targetPort": 8080}, {"name": "tcp", "port": 9000}]
    apply("Service", name, {"namespace": namespace}, spec={"selector": labels, "ports": ports})
    apply("Deployment", name, {"namespace": namespace}, apiVersion="apps/v1", spec=spec)
    rolled_out(namespace)


def rolled_out(*namespaces: str) -> None:
    """Waits until only the newest pods of the namespaces are left."""
    for namespace in namespaces:
        kubectl(f"-n {namespace} rollout status deployment --timeout 8m")
    pods = "-A pods --field-selector spec.nodeName=node1"
    until("end of the old pods", lambda: not any(pod["metadata"]["namespace"] in namespaces and "deletionTimestamp" in pod["metadata"] for pod in get(pods)["items"]))


def restart(name: str) -> None:
    kubectl(f"-n prod rollout restart deployment/{name}")
    rolled_out("prod")


def restart_proxies() -> None:
    shell("restart_proxies")
    rolled_out("prod", "istio-ingress")


def start_workloads() -> None:
    """`shop` and `web` call each other, and a pod without a sidecar calls `web` through the gateway."""
    # Each request gets a new connection, and so a handshake.
    istio_object("DestinationRule", "handshakes", host="*.prod.svc.cluster.local", trafficPolicy={"connectionPool": {"http": {"maxRequestsPerConnection": 1}}})
    istio_object("Gateway", "web", selector={"istio": "gateway"}, servers=[{"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}])
    istio_object("VirtualService", "web", hosts=["*"], gateways=["web"], http=[{"route": [{"destination": {"host": "web"}}]}])
    deploy("prod", "web", SHOP)
    deploy("prod", "shop", WEB)
    deploy("default", "outside", GATEWAY)
    until("response on each path", lambda: len(callers()) == 3)


def lines(prefix: str = "") -> Counter[str]:
    """The logs of the pods whose names begin with the prefix."""
    return Counter(line for log in LOGS.glob(f"{prefix}*") for line in re.findall(r"(.*)\n", log.read_text()))


def mesh_lines() -> Counter[str]:
    return lines("web-") + lines("shop-") + lines("outside-")


def callers() -> dict[str, str]:
    """Waits for more requests on all three paths. Returns the caller's SPIFFE ID for each URL that has responded."""
    before = mesh_lines()

    def new_lines() -> list[list[str]] | None:
        found = [line.split() for line in (mesh_lines() - before).elements()]
        return found if all(sum(words[1] == url for words in found) >= 5 for url in (WEB, SHOP, GATEWAY)) else None

    return {words[1]: words[-1] for words in until("requests", new_lines) if words[0] == "ok"}


def check_callers(web: str, shop: str, gateway: str) -> None:
    """The arguments are the trust domains of the three proxies."""
    expected = {SHOP: f"spiffe://{web}/ns/prod/sa/web", WEB: f"spiffe://{shop}/ns/prod/sa/shop", GATEWAY: f"spiffe://{gateway}/ns/istio-ingress/sa/gateway"}
    assert (found := callers()) == expected, found


@contextmanager
def no_failed_request() -> Iterator[None]:
    before = mesh_lines()
    yield
    callers()
    new = mesh_lines() - before
    failed = sorted(line for line in new.elements() if not line.startswith("ok "))
    print(f"{new.total()} requests, {len(failed)} failed", flush=True)
    assert not failed, "\n".join(failed[:20])


def call(namespace: str, name: str, url: str) -> str:
    return kubectl(f"-n {namespace} exec deployment/{name} -c app -- timeout 30 busybox wget -q -O - {url}").strip()


def secrets(namespace: str, name: str) -> Json:
    """What the Envoy of a Deployment uses now: its certificate chain and its roots, in PEM."""
    dump = kubectl(f"-n {namespace} exec deployment/{name} -c istio-proxy -- pilot-agent request GET config_dump?resource=dynamic_active_secrets")
    # Lines of pilot-agent's log come first.
    found = {config["name"]: config["secret"] for config in json.loads(dump[dump.index("{\n") :])["configs"]}
    context = found["ROOTCA"]["validation_context"]
    # Chancery's agent uses Envoy's SPIFFE validator.
    roots = context.get("trusted_ca") or context["custom_validator_config"]["typed_config"]["trust_domains"][0]["trust_bundle"]
    sources = {"chain": found["default"]["tls_certificate"]["certificate_chain"], "roots": roots}
    return {key: certificates(base64.b64decode(source["inline_bytes"]).decode()) for key, source in sources.items()}


def proxies() -> list[Json]:
    return [secrets("prod", "web"), secrets("prod", "shop"), secrets("istio-ingress", "gateway")]


def certificates(pem: str) -> list[str]:
    return re.findall(r"-----BEGIN CERTIFICATE.*?END CERTIFICATE-----", pem, re.DOTALL)


def wait_for_renewals() -> None:
    """Waits until each proxy has a certificate that it requested after this call began."""
    old = {proxy["chain"][0] for proxy in proxies()}
    until("renewal in each proxy", lambda: not old & {proxy["chain"][0] for proxy in proxies()}, 300)


def check_policies() -> None:
    """The guide's policies refuse a principal that they do not name, and a caller without a sidecar."""
    assert "403" in (error := failure(lambda: call("prod", "web", WEB))), error
    assert re.search("reset by peer|error getting response", error := failure(lambda: call("default", "outside", SHOP))), error


def check_issuer(roots: set[str], only: list[Json] | None = None) -> None:
    """The certificate of each proxy is from one of these roots."""
    (DIR / "issuers.pem").write_text("\n".join(roots))
    for proxy in only or proxies():
        run("openssl", "verify", "-CAfile", DIR / "issuers.pem", stdin=proxy["chain"][0])
