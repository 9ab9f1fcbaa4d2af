"""Steps in which an upgrade must not cost the quorum."""

from cluster import CHART, DIR, Json, failure, get, run, until
from release import Release, release

# The commit of chart 0.2.0.
RELEASED = "92c192f2fa6df5c6d9c3d07a4ac0601158fdf695"
TYPO = {"server": {"config": {"issuance": {"ca_tll": "72h"}}}}


def is_ready(pod: Json) -> bool:
    return any(container["ready"] for container in pod["status"].get("containerStatuses", []))


def kill(container: Json) -> None:
    run("ctr", "-a", DIR / "containerd.sock", "-n", "k8s.io", "tasks", "kill", container["containerID"].split("/")[-1])


def check_stuck_rollout(servers: Release, chart: str = CHART) -> None:
    """Forces the typo past the check. Server 0 must start with its old configuration, as a container and as a new pod."""
    servers.helm(TYPO, "--no-hooks", chart)
    until("error of server 2", lambda: "ca_tll" in servers.kubectl("logs chancery-server-2"))
    for number in (0, 1):
        container = servers.pod(number)["status"]["containerStatuses"][0]
        kill(container)
        until("restart", lambda n=number, old=container: servers.pod(n)["status"]["containerStatuses"][0]["restartCount"] > old["restartCount"])
        until("ready server", lambda n=number: is_ready(servers.pod(n)))
    servers.kubectl("delete pod chancery-server-0")
    until("ready server", lambda: is_ready(servers.pod(0)))
    until("write", lambda: servers.chancery("token generate"))

    run("helm", "rollback", "chancery", "-n", servers.namespace)
    servers.kubectl("delete pod chancery-server-2")
    servers.kubectl("rollout status statefulset/chancery-server --timeout 5m")


def config_typo() -> None:
    servers = Release("chancery")
    members, pods = servers.members(), [servers.pod(number)["metadata"]["uid"] for number in range(3)]
    assert "issuance.ca_tll" in failure(lambda: servers.helm(TYPO))
    assert [servers.pod(number)["metadata"]["uid"] for number in range(3)] == pods
    servers.kubectl("delete job chancery-validate")
    servers.helm({})
    check_stuck_rollout(servers)
    assert servers.members() == members


def changed_annotation() -> None:
    """The right to patch a pod is not the right to configure its server."""
    servers = Release("chancery")
    pod = servers.pod(2)
    changed = pod["metadata"]["annotations"]["chancery.toml"] + "# changed\n"
    run("kubectl", "-n", servers.namespace, "annotate", "--overwrite", "pod", "chancery-server-2", f"chancery.toml={changed}")
    kill(pod["status"]["containerStatuses"][0])
    until("error of server 2", lambda: "CHANCERY_CONFIG_SHA256" in servers.kubectl("logs chancery-server-2"))
    servers.kubectl("delete pod chancery-server-2")
    until("ready server", lambda: is_ready(servers.pod(2)))


def released_chart() -> None:
    """The servers of the released chart read a ConfigMap, which must stay as it is until the last one is replaced."""
    old = DIR / "released.tgz"
    run("git", "archive", "--prefix", "chancery/", "-o", old, f"{RELEASED}:{CHART}")
    with release("released") as servers:
        values = {"trustDomain": "example.org", "registrar": {"className": "released"}, "agent": {"socketDir": "/run/chancery-agent/released"}}
        # The node has only the images of this version.
        version = run("chancery", "--version").split()[1]
        servers.helm(values | {"image": {"tag": version}}, "--wait --skip-crds", old)
        members, secret = servers.members(), get("-n released secret chancery-server")["data"]
        run("helm", "upgrade", "chancery", CHART, "-n", "released", "--reuse-values", "--dry-run=server")
        check_stuck_rollout(servers)
        servers.helm({})
        assert servers.members() == members and get("-n released secret chancery-server")["data"] == secret
        servers.helm({})
        assert "NotFound" in failure(lambda: servers.kubectl("get configmap chancery-server"))
        servers.helm({"gitOps": True})
        assert servers.members() == members
