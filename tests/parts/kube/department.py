"""Follows docs/reference/helm-chart.md#a-departments-cluster, with a parent that is another release behind a node port."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import CHART, DIR, documented, failure, get, kubectl, run, until
from recovery import blocks, restore_without_log
from release import Release, examples, release
from shapes import MAIN_GUIDE, NODE, Shape, mutual_tls, outside_host
from upgrades import is_ready

PORT = 30081
SERVERS = Release("shop")
SHOP = Shape(SERVERS, "reference/helm-chart.md#a-departments-cluster", "kubectl -n parent exec chancery-server-0 -- chancery")


def install_parent(parent: Release) -> None:
    """It advertises the DNS names of the department's pods, as in two Kubernetes clusters with one release name and namespace."""
    parent.add_backup_secret()
    values = examples(MAIN_GUIDE, "yaml", "## Clients outside")[0].replace("chancery.example.org:8081", f"{NODE}:{PORT}")
    flags = [
        "trustDomain=example.org,backup.existingSecret=backup,agent.enabled=false,registrar.enabled=false",
        f"server.service.type=NodePort,server.service.nodePort={PORT}",
        "server.config.api.advertise=${POD_NAME}.chancery-members.shop.svc.cluster.local:8081",
    ]
    run("helm", "install", "chancery", CHART, "-n", "parent", "--wait", "--set", ",".join(flags), "-f", "-", stdin=values)


def install() -> None:
    SERVERS.add_volumes(3)
    SHOP.follow("department create", {"namespace chancery": "namespace shop"})
    SERVERS.add_backup_secret()
    # A removed member may sign for this long, and `rotate -compromised` waits for that. The default is ten minutes.
    limit = "server.config.issuance.stale_issuance_limit=60s"
    # With shared keys, a new server would sign without the parent, and `check_last_signer` would test nothing.
    SHOP.follow("helm install", {"--wait": f"--wait --set {limit},server.config.issuance.authority_scope=per-node"})
    assert "shop" in SHOP.follow("helm test")


def remove_department() -> None:
    run("helm", "uninstall", "chancery", "-n", SHOP.name, "--wait")
    kubectl(f"delete namespace {SHOP.name}")
    SERVERS.delete_record()


def voters() -> dict[str, str]:
    members = json.loads(SERVERS.kubectl("exec service/chancery-server -- chancery cluster status -output json"))["members"]
    return {member["peer"].split(".")[0]: str(member["id"]) for member in members if member["role"] in ("leader", "voter")}


def replace_volume(number: int) -> None:
    pod = f"chancery-server-{number}"
    old = voters()[pod]
    SERVERS.add_volumes(1)
    SERVERS.delete_for_replacement(f"pvc/data-{pod} pod/{pod}")
    until("new voter", lambda: len(now := voters()) == 3 and now[pod] != old)


def wait_until_ready() -> None:
    SERVERS.kubectl("wait pod -l app.kubernetes.io/component=server --for condition=Ready --timeout 3m")
    SHOP.check_handshakes()


@contextmanager
def stopped(parent: Release) -> Iterator[None]:
    parent.kubectl("scale statefulset/chancery-server --replicas 0")
    parent.kubectl("wait pod -l app.kubernetes.io/component=server --for delete --timeout 2m")
    yield
    parent.kubectl("scale statefulset/chancery-server --replicas 3")
    parent.kubectl("rollout status statefulset/chancery-server --timeout 5m")


def evict(number: int) -> str:
    """Sends the request of `kubectl drain`."""
    pod = f"chancery-server-{number}"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return run("kubectl", "create", "--raw", f"/api/v1/namespaces/shop/pods/{pod}/eviction", "-f", "-", stdin=json.dumps(eviction))


def check_last_signer() -> None:
    """Only pod 2 can sign, and a rollout would begin with it."""
    assert not any(is_ready(SERVERS.pod(number)) for number in (0, 1))
    uid = SERVERS.pod(2)["metadata"]["uid"]
    assert "disruption budget" in failure(lambda: evict(2))
    assert "can sign" in failure(lambda: SERVERS.helm({"server": {"podAnnotations": {"restarted": "once"}}}, flags=""))
    # A new agent finds that server among the three.
    SERVERS.kubectl("delete pod -l app.kubernetes.io/component=agent")
    SERVERS.shell("helm test chancery --namespace chancery")
    assert SERVERS.pod(2)["metadata"]["uid"] == uid


def replace_members(parent: Release) -> None:
    """Nobody admits the new servers: the others vouch for them, as soon as the parent runs."""
    with stopped(parent):
        for number in (0, 1):
            replace_volume(number)
        check_last_signer()
    wait_until_ready()
    until("eviction", lambda: evict(2))
    SERVERS.members()


def restart_without_parent(parent: Release) -> None:
    """The outside address fails, so the servers and the host try the parent's DNS names, at which the department answers."""
    with stopped(parent):
        until("refused handshake", lambda: "wrong cluster" in (DIR / "host-shop/log").read_text())
        SERVERS.kubectl("rollout restart statefulset/chancery-server")
        SERVERS.kubectl("rollout status statefulset/chancery-server --timeout 5m")
        SHOP.check_handshakes()


def restore_parent(parent: Release, socket: Path) -> None:
    """The parent loses all its volumes. Its host keeps the same SVID and bundle until the restore."""

    def at_host() -> str:
        return run("chancery-agent", "api", "fetch", "x509", "-output", "json", "-socketPath", socket)

    parent.chancery("entry create -entryID deleted -parentID spiffe://example.org/vm-1 -spiffeID spiffe://example.org/deleted -selector unix:uid:1")
    parent.chancery("entry delete -entryID deleted")
    until("full backup", lambda: parent.shell(blocks("backup full")))
    before, published = at_host(), parent.kubectl("get configmap chancery-bundle -o jsonpath={.data}")
    parent.add_volumes(3)
    parent.delete_for_replacement(" ".join(f"pvc/data-chancery-server-{pod} pod/chancery-server-{pod}" for pod in range(3)))
    until("servers that stand by", lambda: "cluster_not_founded" in failure(lambda: parent.chancery("status -check")))
    SHOP.check_handshakes()
    assert (at_host(), parent.kubectl("get configmap chancery-bundle -o jsonpath={.data}")) == (before, published)

    prepare = blocks("CLUSTER=$(kubectl -n chancery get", "generic recovery-key", "BACKUP=chancery.age")
    parent.shell(prepare + restore_without_log() + blocks("recovery.clusterID=,"))
    parent.chancery("agent allow-returns")
    assert "deleted" not in parent.chancery("entry show")
    until("SVID from the restored parent", lambda: run("chancery-agent", "api", "fetch", "jwt", "-audience", "restored", "-socketPath", socket))
    SHOP.check_handshakes()


@contextmanager
def clusters() -> Iterator[tuple[Release, Path]]:
    """The parent and its host's socket, while a pod of the department keeps connecting to that host."""
    with release("parent") as parent:
        install_parent(parent)
        install()
        invitation = parent.shell(examples(MAIN_GUIDE, "sh", "## Clients outside")[0])
        with outside_host(SHOP, invitation) as socket, mutual_tls(SHOP, socket, documented(SHOP.page), "/shop"):
            yield parent, socket
        remove_department()
    kubectl(f"wait --for delete --timeout 3m namespace/parent namespace/{SHOP.name}-apps")
    shutil.rmtree(DIR / f"host-{SHOP.name}")


def parent_volumes_lost() -> None:
    with clusters() as (parent, socket):
        restore_parent(parent, socket)


def department_restored_after_theft() -> None:
    """The department's backup has a root that the parent has revoked since. Its pods must not get that root again."""

    def roots(pem: str) -> set[str]:
        return set(re.findall(r"BEGIN CERTIFICATE-+([^-]+)", pem))

    def published() -> set[str]:
        return roots(get("-n shop configmap chancery-bundle")["data"]["bundle.crt"])

    with release("parent") as parent:
        install_parent(parent)
        install()
        until("full backup", lambda: SERVERS.shell(blocks("backup full")))
        stolen = published()
        parent.chancery("rotate -compromised" + "".join(f" -confirmServer {node}" for node in (1, 2, 3)))
        current = roots(parent.chancery("bundle show"))
        assert current.isdisjoint(stolen)
        until("the parent's new root", lambda: published() == current)
        SERVERS.add_volumes(3)
        SERVERS.delete_for_replacement(" ".join(f"pvc/data-chancery-server-{pod} pod/chancery-server-{pod}" for pod in range(3)))
        until("servers that stand by", lambda: "cluster_not_founded" in failure(lambda: SERVERS.chancery("status -check")))

        prepare = blocks("CLUSTER=$(kubectl -n chancery get", "generic recovery-key", "BACKUP=chancery.age")
        SERVERS.shell(prepare + restore_without_log().rpartition("kubectl -n chancery rollout")[0])
        assert until("restored bundle", lambda: roots(SERVERS.chancery("bundle show"))) == current
        SERVERS.shell(f'chancery() {{ {SHOP.remote_command} "$@"; }}\n' + blocks("ENROLMENT="))
        SERVERS.kubectl("rollout status statefulset/chancery-server --timeout 5m")
        until("SVID in a pod", lambda: SHOP.follow("helm test"))
        assert published() == current
        remove_department()
    kubectl("wait --for delete --timeout 3m namespace/parent")


def namespace_deleted() -> None:
    """Servers without data find the record outside the namespace, also after `kubectl replace`, and keep the roots until a person gives them up."""
    values = {"trustDomain": "example.org", "dev": True, "agent": {"enabled": False}, "registrar": {"enabled": False}}

    def record() -> str:
        return kubectl("-n kube-public get configmap deleted.chancery-bundle -o jsonpath={.data}")

    def delete_namespace() -> None:
        kubectl("delete namespace deleted")
        kubectl("create namespace deleted")
        servers.add_volumes(3)

    def start_anew_command() -> str:
        status = failure(lambda: servers.chancery("status -check"))
        return "".join(re.findall(r"kubectl (-n kube-public annotate .*?=[\w-]+)", " ".join(status.split()))[:1])

    with release("deleted") as servers:
        servers.helm(values)
        first = until("record", record)
        delete_namespace()
        refusal = failure(lambda: servers.helm(values))
        [former] = re.findall(r"recovery.clusterID=(\S+)", refusal)
        servers.helm(values | {"recovery": {"clusterID": former}}, flags="")
        assert former in until("servers that stand by", start_anew_command)

        # As Argo CD with Replace=true.
        manifests = run("helm", "get", "manifest", "chancery", "-n", "deleted")
        run("kubectl", "replace", "-f", "-", stdin=manifests)
        servers.helm({"recovery": {"clusterID": ""}}, flags="--force-conflicts")
        servers.delete_for_replacement("pod -l app.kubernetes.io/component=server")
        command = until("servers that stand by", start_anew_command)
        assert record() == first
        kubectl(command)
        servers.members()
        until("new roots", lambda: record() != first)

        delete_namespace()
        kubectl(re.findall("`kubectl (.*)`", failure(lambda: servers.helm(values)))[0])
        servers.helm(values, flags="--wait --force-conflicts")
        until("record", record)


def department() -> None:
    with clusters() as (parent, _):
        replace_volume(2)
        wait_until_ready()
        # The parent must not wait for the removed member. After its outages, it would revoke roots only with -force.
        SHOP.replace_root()
        replace_members(parent)
        SHOP.upgrade()
        restart_without_parent(parent)
        # The department needs new CAs from its real parent.
        print(SHOP.remote("rotate"), end="")
        assert "server_name_unresolved" not in SHOP.remote("host list")
        until("parent without a waiting member", lambda: "department_member_waiting" not in parent.chancery("status"))
