"""Workloads do not notice a rollout of the agent, also while no server answers, and cannot read what it keeps for that."""

import re
import time
from pathlib import Path

import streams
from cluster import (
    DIR,
    SOCKETS,
    Json,
    apply,
    entries,
    failure,
    get,
    helm,
    kubectl,
    run,
    until,
)

FIRST, SECOND = "spiffe://example.org/streams/first", "spiffe://example.org/streams/second"
FOLDER = DIR / "streams"
AGENTS = "-n chancery pods -l app.kubernetes.io/component=agent"


def agent_pod() -> Json:
    [pod] = get(AGENTS)["items"]
    return dict(pod)


def state_folder() -> Path:
    """The folder of the node in which the agent keeps its SVID and its cache."""
    [state] = [volume["hostPath"]["path"] for volume in agent_pod()["spec"]["volumes"] if volume["name"] == "state"]
    return Path(state)


def open_streams() -> int:
    metrics = run("curl", "-fsS", f"http://{agent_pod()['status']['podIP']}:8083/metrics")
    return sum(int(float(count)) for count in re.findall(r"^chancery_agent_rpc_open{.*} (.*)", metrics, re.MULTILINE))


def start_pod(name: str, container: Json, folders: list[Path], **spec: bool) -> None:
    """It also mounts the socket's folder, as the guide does."""
    paths = {f"folder-{number}": str(path) for number, path in enumerate([*folders, SOCKETS])}
    mounts = [{"name": volume, "mountPath": path, "readOnly": path != str(FOLDER)} for volume, path in paths.items()]
    environment = [{"name": "SPIFFE_ENDPOINT_SOCKET", "value": f"unix://{SOCKETS}/api.sock"}]
    container = {"name": name, "image": "localhost/busybox:1", "env": environment, "volumeMounts": mounts} | container
    volumes = [{"name": volume, "hostPath": {"path": path, "type": "Directory"}} for volume, path in paths.items()]
    apply("Pod", name, {"labels": {"app": name}}, spec={"containers": [container], "volumes": volumes, "restartPolicy": "Never"} | spec)


def until_back(old: Json, count: int) -> None:
    """Waits until another pod of the agent has `count` streams."""
    kubectl("-n chancery rollout status daemonset/chancery-agent --timeout 5m")
    assert agent_pod()["metadata"]["uid"] != old["metadata"]["uid"]
    ready = time.monotonic()
    until("streams", lambda: open_streams() >= count)
    print(f"{count} streams were back {time.monotonic() - ready:.0f} s after the pod was ready")


def check_cache_is_private() -> None:
    state = state_folder()
    in_pod = Path((state / "data/agent.cache-path").read_text())
    cache = state / in_pod.relative_to("/var/lib/chancery-agent")
    assert run("stat", "--file-system", "--format=%T", cache).strip() == "tmpfs"
    start_pod("same-user", {"securityContext": {"runAsUser": cache.stat().st_uid}}, [], hostPID=True)
    kubectl("wait pod/same-user --for condition=Ready --timeout 2m")
    # The folder that the agent shares with workloads has no file.
    assert kubectl("exec same-user -- busybox find /run /dev/shm -type f -o -type s").split() == [f"{SOCKETS}/api.sock"]
    # Even a pod that sees the agent's process does not reach its volumes.
    pid = run("pgrep", "--newest", "--exact", "--uid", str(cache.stat().st_uid), "chancery-agent").strip()
    through_agent = Path(f"/proc/{pid}/root{in_pod}")
    assert through_agent.exists()
    assert "Permission denied" in failure(lambda: kubectl(f"exec same-user -- busybox wc -c {through_agent}"))
    kubectl("delete pod same-user --now")


def agent_rollout() -> None:
    # A pod's entries are in the order of their rules.
    for spiffe_id in (FIRST, SECOND):
        spec = {"spiffeIDTemplate": spiffe_id, "podSelector": {"matchLabels": {"app": "streams"}}}
        apply("ClusterSPIFFEID", spiffe_id.rpartition("/")[2], spec=spec)
    start_pod("streams", {"command": [str(FOLDER / "hold")]}, [*streams.prepare(FOLDER, FIRST), FOLDER])
    until("two entries", lambda: entries(f"-spiffeID {FIRST}") and entries(f"-spiffeID {SECOND}"))
    streams.rounds(FOLDER)
    count = open_streams()
    check_cache_is_private()

    old = agent_pod()
    helm({"agent": {"podAnnotations": {"rollout": "with-servers"}}})
    until_back(old, count)
    # An agent renews the SVIDs that it has kept.
    streams.renewal(FOLDER)

    kubectl("-n chancery scale statefulset/chancery-server --replicas 0")
    kubectl("-n chancery wait pod -l app.kubernetes.io/component=server --for delete --timeout 2m")
    old = agent_pod()
    kubectl("-n chancery rollout restart daemonset/chancery-agent")
    until_back(old, count)
    assert kubectl("exec streams -- sh -c", "echo state | timeout 60 workload ''").split()[:2] == ["ok", FIRST]
    streams.rounds(FOLDER)

    kubectl("-n chancery scale statefulset/chancery-server --replicas 3")
    kubectl("-n chancery rollout status statefulset/chancery-server --timeout 5m")
    streams.renewal(FOLDER)
    print(f"{streams.rounds(FOLDER)} rounds of handshakes, none failed")
    kubectl("delete pod/streams clusterspiffeid/first clusterspiffeid/second --now")
    until("deletion of the entries", lambda: not entries(f"-spiffeID {FIRST}") and not entries(f"-spiffeID {SECOND}"))
