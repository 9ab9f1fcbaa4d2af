"""Installs a new mesh with Chancery as its CA, and keeps it running through failures and rotations."""

import base64
import json
import ssl

from cluster import DIR, Json, apply, failure, get, kubectl, run, until
from installation import (
    SERVERS,
    apply_policies,
    bundle,
    install_chancery,
    published_roots,
)
from page import block, follow, save, shell
from traffic import (
    SHOP,
    call,
    certificates,
    check_callers,
    check_issuer,
    check_policies,
    deploy,
    no_failed_request,
    restart,
    secrets,
    start_workloads,
    wait_for_renewals,
)

ACCOUNT = "system:serviceaccount:chancery:chancery-server"


def new_mesh() -> None:
    """Each server has its own root here, which is harder for proxies than the default. The mesh of move.py has shared keys."""
    issuance = {"authority_scope": "per-node", "stale_issuance_limit": "30s"}
    install_chancery({"agent.enabled": False, "istio.maxTTL": "90s", "server.config.issuance": issuance})
    save("mesh.yaml", "istiod.yaml", "policies.yaml")
    follow("-f mesh.yaml")
    follow("-f istiod.yaml")
    apply_policies("policies.yaml")
    start_workloads()
    check_callers(*["example.org"] * 3)
    check_issuer(bundle())
    check_policies()
    assert "NotFound" in failure(lambda: get("-n istio-system secret istio-ca-secret")), "istiod has a CA key"
    assert not get("-A daemonsets")["items"]
    output = follow("k8s check")
    assert all(line.split("k8s.default.")[0] in output for line in block("Istio: ").splitlines()), output


def permissions() -> None:
    def is_allowed(action: str) -> bool:
        return shell(f"kubectl auth can-i --as {ACCOUNT} {action} || true").strip() == "yes"

    assert is_allowed("patch secret/istiod-tls -n istio-system") and is_allowed("patch configmap/istio-ca-root-cert -n prod")
    for action in ("create secret/istiod-tls", "get secret/istiod-tls", "patch secret/cacerts", "list secrets", "patch configmap/istio", "create configmaps", "list configmaps"):
        assert not is_allowed(f"{action} -n istio-system"), action
    assert is_allowed("delete authorizationpolicy/chancery-locks -n istio-system")
    for action in ("patch authorizationpolicy/web -n istio-system", "create authorizationpolicies -n istio-system", "patch authorizationpolicy/chancery-locks -n prod"):
        assert not is_allowed(action), action


def turning_off_refused() -> None:
    assert "still uses this CA" in (error := failure(lambda: shell("set_chancery --set istio.enabled=false"))), error


def new_namespace() -> None:
    apply("Namespace", "later", {"labels": {"istio-injection": "enabled"}})
    deploy("later", "client")
    assert until("response", lambda: call("later", "client", SHOP)) == "spiffe://example.org/ns/later/sa/client"
    kubectl("delete namespace later --wait=false")
    kubectl("-n prod delete configmap istio-ca-root-cert")
    until("new ConfigMap", lambda: published_roots("prod") == bundle())


def status() -> Json:
    return dict(json.loads(SERVERS.kubectl("exec service/chancery-server -- chancery cluster status -output json")))


def leader_killed() -> None:
    with no_failed_request():
        before = status()
        [leader] = [member["peer"].split(".")[0] for member in before["members"] if member["id"] == before["leader"]]
        container = get(f"-n chancery pod {leader}")["status"]["containerStatuses"][0]
        run("ctr", "-a", DIR / "containerd.sock", "-n", "k8s.io", "tasks", "kill", "-s", "KILL", container["containerID"].removeprefix("containerd://"))
        # The new pod needs an entry from the next leader.
        restart("web")
        wait_for_renewals()
        assert get(f"-n chancery pod {leader}")["status"]["containerStatuses"][0]["restartCount"] > container["restartCount"]


def select_server(pod: str | None) -> None:
    kubectl("-n chancery patch service chancery-istio -p", json.dumps({"spec": {"selector": {"statefulset.kubernetes.io/pod-name": pod}}}))


def replace_volume() -> None:
    """As soon as the new server is ready, it signs for `web`. The other proxies may not have renewed since."""
    SERVERS.add_volumes(1)
    SERVERS.delete_for_replacement("pvc/data-chancery-server-2 pod/chancery-server-2")
    until("ready server", lambda: SERVERS.kubectl("wait pod/chancery-server-2 --for condition=Ready --timeout 30s"), 600)
    select_server("chancery-server-2")
    restart("web")
    select_server(None)


def volume_replaced_with_own_roots() -> None:
    old = bundle()
    with no_failed_request():
        replace_volume()
        check_issuer(bundle() - old, [secrets("prod", "web")])
        wait_for_renewals()


def volume_replaced_with_shared_keys() -> None:
    """The lost volume has the keys, so the cluster replaces them."""
    old = bundle()
    with no_failed_request():
        replace_volume()
        until("certificates from a new root", lambda: check_issuer(bundle() - old) is None, 600)


def istiod_certificate() -> str:
    """The one that istiod serves."""
    return certificates(ssl.get_server_certificate((get("-n istio-system service istiod")["spec"]["clusterIP"], 443), timeout=30))[0]


def istiod_certificate_renewed() -> None:
    old = istiod_certificate()
    until("new certificate in istiod", lambda: istiod_certificate() != old, 600)
    assert istiod_certificate() in base64.b64decode(get("-n istio-system secret istiod-tls")["data"]["tls.crt"]).decode()


def rotation() -> None:
    old = bundle()
    with no_failed_request():
        print(SERVERS.chancery("rotate"), end="")
        wait_for_renewals()
        check_issuer(bundle() - old)
        restart("web")
