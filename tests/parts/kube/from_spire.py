"""Follows docs/guides/migration.md#from-spires-helm-charts while two workloads make handshakes.

The chart in spire-chart/ stands in for SPIRE's. It runs the programs in SPIRE_BIN_DIR, or else Chancery's under SPIRE's names.
There is no controller manager, so the step creates SPIRE's entries itself.
"""

import json
import os
import re
from pathlib import Path

from cluster import CHART, DIR, Json, apply, get, kubectl, run, until
from release import CSI_DRIVER, Release, examples, release

SPIRE_CHART = Path("tests/parts/kube/spire-chart").resolve()
NAMESPACES = ("spire-mgmt", "spire-server", "spire-system", "shop")
ID = "spiffe://example.org/ns/shop/sa/default"
CSI = {"csi": {"driver": "csi.spiffe.io", "readOnly": True}}
# Both write their address, wait for that of the other, and connect to it five times a second.
WORKLOAD = f"""
    (echo serve {ID}; until [ -s /shared/$PEER ]; do sleep 1; done; read _ address </shared/$PEER
     while sleep 0.2; do echo dial $address {ID}; echo state; done) | workload default | tee /shared/$NAME
"""


def from_spire() -> None:
    install_spire()
    start_workloads()
    before = until("SVID of SPIRE", lambda: serials("moved"))
    with release("migration") as servers:
        follow_guide(servers, before)
        assert get("clusterspiffeid spire-mgmt-spire-default")
        assert get("csidriver csi.spiffe.io")["metadata"]["annotations"]["meta.helm.sh/release-name"] == "chancery"
        check_new_pod()
        count = until_more_handshakes()
        assert len(serials("left")) == 1
        assert all(each["restartCount"] == 0 for each in get("-n shop pod web")["status"]["containerStatuses"])
        print(f"{count} handshakes, none failed")
        kubectl("-n shop delete pods --all --now")
    kubectl("delete clusterspiffeid/spire-mgmt-spire-default csidriver/csi.spiffe.io --ignore-not-found")
    kubectl(f"delete namespace {' '.join(NAMESPACES)} --wait=false")


def follow_guide(servers: Release, before: set[str]) -> None:
    page = "guides/migration.md#from-spires-helm-charts"
    servers.add_backup_secret()
    (DIR / "values.yaml").write_text(examples(page, "yaml")[0].replace("registry.example.org", "localhost") + f"csiDriver: {json.dumps(CSI_DRIVER)}\n")
    for script in examples(page, "sh"):
        servers.shell(re.sub(r"spire --repo \S+", str(SPIRE_CHART), script).replace("NODE", "node1"))
        if "migrate trust" in script:
            until("new roots", lambda: all(int(states(name)[-1][1]) > 1 for name in ("moved", "left")))
        if "agent.enabled=true" in script:
            until("waiting agent", lambda: "Waiting for" in servers.kubectl("logs daemonset/chancery-agent -c prepare-sockets"))
            assert serials("moved") == before
        if "NODE" in script:
            until("SVID of Chancery", lambda: serials("moved") - before)
        until_more_handshakes()


def install_spire() -> None:
    for name in NAMESPACES:
        apply("Namespace", name)
    # Definitions with other content and another field manager.
    definitions = "---\n".join(path.read_text() for path in Path(CHART, "crds").iterdir()).replace("description: One ", "description: SPIRE's ")
    run("kubectl", "apply", "--server-side", "--force-conflicts", "--field-manager", "spire", "-f", "-", stdin=definitions)
    kubectl("wait --for condition=Established crd --all")

    programs = Path(os.environ.get("SPIRE_BIN_DIR", DIR / "spire-programs"))
    if not programs.exists():
        programs.mkdir()
        (programs / "spire-server").symlink_to("/usr/bin/chancery")
        (programs / "spire-agent").symlink_to("/usr/bin/chancery-agent")
    ours = {"trustDomain": "a", "agent": {"socketDir": "/run/spire/agent-sockets"}}
    ours |= {"csiDriver": CSI_DRIVER | {"enabled": True, "serviceAccount": {"name": "default"}}}
    rendered = run("helm", "template", "spire", CHART, "-n", "spire-system", "-f", "-", stdin=json.dumps(ours))
    images = {name: re.findall(f'"(localhost/{image}:.*)"', rendered)[0] for name, image in {"server": "chancery", "agent": "chancery-agent"}.items()}
    driver = next(each for each in rendered.split("\n---\n") if "kind: DaemonSet" in each and "csi.sock" in each)
    values = {"programs": str(programs), "images": images, "csiDaemonSet": driver}
    run("helm", "install", "spire", SPIRE_CHART, "-n", "spire-mgmt", "--wait", "-f", "-", stdin=json.dumps(values))
    for cluster in ("example-cluster", "other"):
        parent = f"spiffe://example.org/spire/agent/k8s_psat/{cluster}/{get('node node1')['metadata']['uid']}"
        entry = f"-parentID {parent} -spiffeID {ID} -selector k8s:ns:shop -hint default"
        kubectl(f"-n spire-server exec spire-server-0 -- spire-server entry create {entry}")


def container(name: str, socket: str, **more: str) -> Json:
    variables = {"NAME": name, "SPIFFE_ENDPOINT_SOCKET": f"unix:///sockets/{socket}"} | more
    env = [{"name": key, "value": value} for key, value in variables.items()]
    return {"name": name, "image": "localhost/busybox:1", "env": env, "volumeMounts": [{"name": name, "mountPath": "/sockets"}]}


def start_workloads() -> None:
    """The agent of `moved` is replaced. `left` stands for a pod on a node that stays with SPIRE."""
    containers = [container("moved", "spire-agent.sock", PEER="left"), container("left", "spire-agent.sock", PEER="moved")]
    for each in containers:
        each["command"] = ["sh", "-c", WORKLOAD]
        each["volumeMounts"].append({"name": "shared", "mountPath": "/shared"})
    volumes = [{"name": "moved"} | CSI, {"name": "left", "hostPath": {"path": "/run/spire/other-sockets"}}, {"name": "shared", "emptyDir": {}}]
    apply("Pod", "web", {"namespace": "shop"}, spec={"containers": containers, "volumes": volumes})


def check_new_pod() -> None:
    apply("Pod", "new", {"namespace": "shop"}, spec={"containers": [container("new", "socket")], "volumes": [{"name": "new"} | CSI]})
    kubectl("-n shop wait pod/new --for condition=Ready --timeout 3m")
    assert kubectl("-n shop exec new -- sh -c", "echo state | timeout 60 workload default").startswith(f"ok {ID} ")


def output(name: str) -> str:
    """What a workload has printed. Every line must report success."""
    log = kubectl(f"-n shop logs web -c {name}")
    assert not (failed := re.findall("^(?!ok ).+", log, re.MULTILINE)), (name, failed[:5])
    return log


def states(name: str) -> list[tuple[str, str]]:
    """The serial number of the SVID and the number of roots, after each handshake."""
    return re.findall(rf"^ok {ID} (\w+) (\d+)", output(name), re.MULTILINE)


def serials(name: str) -> set[str]:
    return {serial for serial, _ in states(name)}


def until_more_handshakes() -> int:
    def counts() -> list[int]:
        return [output(name).splitlines().count(f"ok {ID}") for name in ("moved", "left")]

    before = counts()
    until("handshakes", lambda: all(now > then for now, then in zip(counts(), before, strict=True)))
    return sum(counts())
