"""Follows docs/guides/kubernetes/department.md, with a parent that is another release behind a node port."""

import json
import re

from cluster import CHART, DIR, documented, failure, get, kubectl, run, until
from release import Release, examples, release
from shapes import MAIN_GUIDE, NODE, Shape, mutual_tls, outside_host
from upgrades import is_ready

PORT = 30081
SERVERS = Release("shop")
SHOP = Shape(SERVERS, "guides/kubernetes/department.md", "kubectl -n parent exec chancery-server-0 -- chancery")


def install_parent() -> None:
    """It advertises the DNS names of the department's pods, as in two Kubernetes clusters with one release name and namespace."""
    values = examples(MAIN_GUIDE, "yaml", "## Clients outside")[0].replace("chancery.example.org:8081", f"{NODE}:{PORT}")
    flags = [
        "trustDomain=example.org,production=true,agent.enabled=false,registrar.enabled=false",
        f"server.service.type=NodePort,server.service.nodePort={PORT}",
        "server.config.api.advertise=${POD_NAME}.chancery-members.shop.svc.cluster.local:8081",
    ]
    run("helm", "install", "chancery", CHART, "-n", "parent", "--wait", "--set", ",".join(flags), "-f", "-", stdin=values)


def install() -> None:
    SERVERS.add_volumes(3)
    SHOP.follow("department create", {"namespace chancery": "namespace shop"})
    # A removed member may sign for this long, and `rotate -compromised` waits for that. The default is ten minutes.
    SHOP.follow("helm install", {"--wait": "--wait --set server.config.issuance.stale_issuance_limit=60s"})
    assert "shop" in SHOP.follow("helm test")


def status(servers: Release) -> str:
    """The output of `chancery status`, which fails while something is wrong."""
    return servers.shell("kubectl -n chancery exec service/chancery-server -- chancery status || true")


def voters() -> dict[str, str]:
    members = json.loads(SERVERS.kubectl("exec service/chancery-server -- chancery cluster status -output json"))["members"]
    return {member["peer"].split(".")[0]: str(member["id"]) for member in members if member["role"] in ("leader", "voter")}


def replace_volume(number: int) -> str:
    """Returns the ID of the new member, which votes but receives no calls."""
    pod = f"chancery-server-{number}"
    old = voters()[pod]
    SERVERS.add_volumes(1)
    SERVERS.kubectl(f"delete pvc/data-{pod} pod/{pod}")
    until("new voter", lambda: len(now := voters()) == 3 and now[pod] != old)
    member = voters()[pod]
    for servers in (SERVERS, Release("parent")):
        until(f"command in {servers.namespace}", lambda at=servers: re.search(rf"department enrol shop -member (\d+,)*{member}\b", status(at)))
    [endpoints] = get("-n shop endpointslices -l kubernetes.io/service-name=chancery-server")["items"]
    assert pod not in [endpoint["targetRef"]["name"] for endpoint in endpoints["endpoints"] if endpoint["conditions"]["ready"]]
    return member


def admit(members: dict[int, str]) -> None:
    """Takes the ID of each waiting member, by the number of its pod."""
    assert not any(is_ready(SERVERS.pod(number)) for number in members)
    SHOP.follow("-member 4", {"-member 4": f"-member {','.join(members.values())}"})
    for number in members:
        SERVERS.kubectl(f"wait pod/chancery-server-{number} --for condition=Ready --timeout 3m")
    SHOP.check_handshakes()


def evict(number: int) -> str:
    """Sends the request of `kubectl drain`."""
    pod = f"chancery-server-{number}"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return run("kubectl", "create", "--raw", f"/api/v1/namespaces/shop/pods/{pod}/eviction", "-f", "-", stdin=json.dumps(eviction))


def check_last_signer() -> None:
    """Only pod 2 can sign, and a rollout would begin with it."""
    uid = SERVERS.pod(2)["metadata"]["uid"]
    assert "disruption budget" in failure(lambda: evict(2))
    assert "can sign" in failure(lambda: SERVERS.helm({"server": {"podAnnotations": {"restarted": "once"}}}, flags=""))
    # A new agent finds that server among the three.
    SERVERS.kubectl("delete pod -l app.kubernetes.io/component=agent")
    SHOP.follow("helm test")
    assert SERVERS.pod(2)["metadata"]["uid"] == uid


def replace_members() -> None:
    admit({2: replace_volume(2)})
    waiting = {number: replace_volume(number) for number in (0, 1)}
    check_last_signer()
    admit(waiting)
    until("eviction", lambda: evict(2))
    SERVERS.members()


def restart_without_parent(parent: Release) -> None:
    """The outside address fails, so the servers and the host try the parent's DNS names, at which the department answers."""
    parent.kubectl("scale statefulset/chancery-server --replicas 0")
    parent.kubectl("wait pod -l app.kubernetes.io/component=server --for delete --timeout 2m")
    until("refused handshake", lambda: "wrong cluster" in (DIR / "host-shop/log").read_text())
    SERVERS.kubectl("rollout restart statefulset/chancery-server")
    SERVERS.kubectl("rollout status statefulset/chancery-server --timeout 5m")
    SHOP.check_handshakes()
    parent.kubectl("scale statefulset/chancery-server --replicas 3")
    parent.kubectl("rollout status statefulset/chancery-server --timeout 5m")


def department() -> None:
    with release("parent") as parent:
        install_parent()
        install()
        invitation = parent.shell(examples(MAIN_GUIDE, "sh", "## Clients outside")[0])
        with outside_host(SHOP, invitation) as socket, mutual_tls(SHOP, socket, documented(SHOP.page), "/shop"):
            replace_members()
            SHOP.upgrade()
            restart_without_parent(parent)
            # The department needs new CAs from its real parent, which must not wait for the removed members.
            SHOP.replace_root()
            assert "server_name_unresolved" not in SHOP.remote("host list")
            until("parent without a waiting member", lambda: "department_member_waiting" not in parent.chancery("status"))
        run("helm", "uninstall", "chancery", "-n", SHOP.name, "--wait")
        kubectl(f"delete namespace {SHOP.name} --wait=false")
