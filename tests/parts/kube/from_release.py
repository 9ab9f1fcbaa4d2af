"""Installs the last release's chart and programs, upgrades them while clients write, moves to one root, and loses all servers.

A pod of a department keeps connecting to a host of the parent cluster. Each accepts only the other's SPIFFE ID.
"""

import contextlib
import itertools
import json
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import CHART, DIR, Failed, documented, kubectl, run, until
from department import PORT, SERVERS, SHOP, restore_parent
from release import Release, examples, release
from shapes import MAIN_GUIDE, NODE, mutual_tls, outside_host

# tests/parts/kubernetes gives the images of the last release this tag.
TAG = "0.0.0-released"
COMMON = {"trustDomain": "example.org", "image": {"registry": "localhost"}, "production": True}


def step(text: str) -> None:
    print(f"-- {text}", flush=True)


def released_chart() -> Path:
    source = DIR / "released-source.tar"
    run("git", "archive", "--prefix", "released-chart/", "-o", source, f"{os.environ['FROM']}:{CHART}")
    run("tar", "-xf", source, "-C", DIR)
    run("helm", "package", DIR / "released-chart", "--version", TAG, "--app-version", TAG, "--destination", DIR)
    return DIR / f"chancery-{TAG}.tgz"


def install(parent: Release) -> None:
    """With the values and commands of the last release's manual."""
    chart = released_chart()
    outside = {"externalAddress": f"{NODE}:{PORT}", "server": {"service": {"type": "NodePort", "nodePort": PORT}}}
    parent.helm(COMMON | outside | {"agent": {"enabled": False}, "registrar": {"enabled": False}}, chart=chart)
    parent.chancery("department create shop")
    kubectl("create namespace shop")
    secret = "kubectl -n shop create secret generic enrolment --from-file=enrolment.json=/dev/stdin"
    run(*secret.split(), stdin=parent.chancery("department enrol shop -write -"))
    SERVERS.add_volumes(3)
    own = {"registrar": {"className": SHOP.name}, "agent": {"socketDir": SHOP.sockets}}
    SERVERS.helm(COMMON | own | {"department": {"existingSecret": "enrolment", "prefix": "/shop"}}, chart=chart)


def tags(servers: Release) -> set[str]:
    images = servers.kubectl("get pods --field-selector status.phase=Running -o jsonpath={.items[*].spec.containers[*].image}")
    return {image.rpartition(":")[2] for image in images.split()}


@contextlib.contextmanager
def writes(servers: Release, prefix: str) -> Iterator[None]:
    """Creates entries at each pod in turn, with that pod's command line. Every pod must have the acknowledged ones."""
    stopping = threading.Event()
    acknowledged: set[str] = set()
    errors: list[str] = []

    def write() -> None:
        for number in itertools.takewhile(lambda _: not stopping.wait(1), itertools.count()):
            ids = f"-parentID spiffe://example.org{prefix}/none -spiffeID spiffe://example.org{prefix}/written-{number}"
            try:
                servers.kubectl(f"exec chancery-server-{number % 3} -- chancery entry create {ids} -selector unix:uid:1")
                acknowledged.add(f"{prefix}/written-{number}")
            except Failed as error:
                errors.append(str(error).strip().splitlines()[-1])

    writer = threading.Thread(target=write)
    writer.start()
    try:
        before = until("write", lambda: len(acknowledged))
        yield
        assert len(acknowledged) > before
    finally:
        stopping.set()
        writer.join()
    for pod in range(3):
        stored = json.loads(servers.kubectl(f"exec chancery-server-{pod} -- chancery entry show -output json"))["entries"]
        assert acknowledged <= {entry["spiffe_id"]["path"] for entry in stored}
    print(f"{servers.namespace}: {len(acknowledged)} acknowledged entries, none lost; {len(errors)} writes failed", *sorted(set(errors)), sep="\n  ")


def upgrade(servers: Release) -> None:
    step(f"upgrade of {servers.namespace}")
    assert tags(servers) == {TAG}
    members = servers.members()
    servers.shell(examples(MAIN_GUIDE, "sh", "## Upgrades")[0])
    until("new pods", lambda: TAG not in tags(servers))
    assert servers.members() == members
    until("new feature level", lambda: servers.chancery("cluster finish-upgrade"))
    SHOP.check_handshakes()


def roots(parent: Release) -> int:
    return parent.chancery("bundle show").count("BEGIN CERTIFICATE")


def move_to_one_root(parent: Release) -> None:
    step("one root")
    assert roots(parent) == 3
    parent.chancery("localauthority migrate shared")
    try:
        parent.chancery("rotate -retire -wait 60s")
    except Failed as error:
        # A restarted server no longer knows who holds its SVIDs, so the runbook offers -force.
        assert "not recorded" in str(error) or "department" in str(error), error
        parent.chancery("rotate -retire -force")
    assert roots(parent) == 1
    SHOP.check_handshakes()


def main() -> None:
    start = time.monotonic()
    with release("parent") as parent:
        step("the last release")
        install(parent)
        invitation = parent.shell(examples(MAIN_GUIDE, "sh", "## Clients outside")[0])
        with outside_host(SHOP, invitation) as socket, mutual_tls(SHOP, socket, documented(SHOP.page), "/shop"):
            with writes(parent, ""), writes(SERVERS, "/shop"):
                upgrade(parent)
                upgrade(SERVERS)
            SHOP.follow("helm test")
            step("a recovery key")
            parent.add_backup_secret()
            parent.helm({"backup": {"existingSecret": "backup"}})
            move_to_one_root(parent)
            step("all volumes are lost")
            restore_parent(parent, socket)
            assert roots(parent) == 1
        run("helm", "uninstall", "chancery", "-n", SHOP.name, "--wait")
    print(f"{time.monotonic() - start:.0f} s")


if __name__ == "__main__":
    try:
        main()
    except Exception:
        print(kubectl("get pods -A"))
        for namespace in ("parent", SHOP.name):
            print(kubectl(f"-n {namespace} logs -l app.kubernetes.io/name=chancery --prefix --ignore-errors --tail 8"))
        raise
