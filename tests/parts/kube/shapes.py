"""What the steps `department` and `agents_only` share: their guides' commands, a host outside Kubernetes, and mutual TLS with it."""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cluster import DIR, documented, kubectl, process, run, until
from release import Release, examples

NODE = "10.244.0.1"
MAIN_GUIDE = "guides/kubernetes.md"
OUTSIDE_ID = "spiffe://example.org/database"


@dataclass(frozen=True)
class Shape:
    """A release that depends on another Chancery cluster. It shares the node with other releases, so it has its own class and socket."""

    release: Release
    page: str
    # The command that stands for `chancery` at the other cluster.
    remote_command: str

    @property
    def name(self) -> str:
        return self.release.namespace

    @property
    def sockets(self) -> str:
        return f"/run/chancery-agent/{self.name}"

    def remote(self, line: str) -> str:
        return run(*self.remote_command.split(), *shlex.split(line))

    def follow(self, text: str, replacements: dict[str, str] | None = None) -> str:
        """Runs the first block of the guide that contains the text."""
        script = next(block for block in examples(self.page, "sh") if text in block)
        own = {"registry.example.org": f"localhost,registrar.className={self.name},agent.socketDir={self.sockets}"}
        for old, new in (own | (replacements or {})).items():
            script = script.replace(old, new)
        return self.release.shell(f'chancery() {{ {self.remote_command} "$@"; }}\n{script}')

    def upgrade(self) -> None:
        """Follows the main guide, with a change that replaces every pod."""

        def pods() -> set[str]:
            return set(self.release.kubectl("get pods --field-selector status.phase=Running -o jsonpath={.items[*].metadata.uid}").split())

        before = pods()
        self.release.shell(examples(MAIN_GUIDE, "sh", "## Upgrades")[0].rstrip() + " --set commonAnnotations.upgraded=once")
        until("replacement of all pods", lambda: not pods() & before)
        self.follow("helm test")

    def handshakes(self) -> str:
        return kubectl(f"-n {self.name}-apps logs web")

    def check_handshakes(self) -> None:
        """The pod connects again, and no attempt has failed."""
        before = self.handshakes().count("ok ")
        until("handshake", lambda: self.handshakes().count("ok ") > before + 1)
        errors = re.findall("^(?!ok ).+", self.handshakes(), re.MULTILINE)
        assert not errors, errors

    def replace_root(self) -> None:
        """A planned rotation, and then one that revokes all earlier roots, so that only new SVIDs can pass."""

        def roots() -> set[str]:
            return set(re.findall(r"BEGIN CERTIFICATE-+([^-]+)", self.remote("bundle show")))

        old = roots()
        print(self.remote("rotate"), end="")
        self.check_handshakes()
        print(self.remote("rotate -compromised" + "".join(f" -confirmServer {node}" for node in range(1, 10))), end="")
        assert not roots() & old
        self.check_handshakes()


@contextmanager
def outside_host(shape: Shape, invitation: str) -> Iterator[Path]:
    """Joins the other cluster as `vm-1`. Returns the socket of the Workload API."""
    folder = DIR / f"host-{shape.name}"
    run("chancery-agent", "join", "-dir", folder, stdin=invitation)
    shape.remote(f"entry create -parentID spiffe://example.org/vm-1 -spiffeID {OUTSIDE_ID} -selector unix:uid:0")
    with process(folder / "log", "chancery-agent", "run", "-config", next(folder.rglob("agent.toml"))):
        socket = until("socket", lambda: next(folder.rglob("api.sock"), None))
        until("agent", lambda: "serving the Workload API" in (folder / "log").read_text())
        yield socket


@contextmanager
def mutual_tls(shape: Shape, socket: Path, rule: str, prefix: str = "") -> Iterator[None]:
    """The main guide's pod connects to a workload of the outside host every second. Each accepts only the other's SPIFFE ID."""
    namespace = f"{shape.name}-apps"
    # `tail` keeps the workload's input open.
    requests = f"echo serve spiffe://example.org{prefix or '/ns'}/{namespace}/sa/default; tail -f --pid $$ /dev/null"
    serve = f"SPIFFE_ENDPOINT_SOCKET=unix://{socket} exec {DIR}/busybox/bin/workload '' < <({requests})"
    with process(DIR / f"{namespace}.log", "bash", "-c", serve) as log:
        [address] = until("listener", lambda: re.findall(r"^ok (\S+)\n", log.read_text()))
        command = json.dumps(["sh", "-c", f"while sleep 1; do echo dial {address} {OUTSIDE_ID}; done | workload ''"])
        pod = re.sub("image: .*", f"image: localhost/busybox:1\n      command: {command}", documented(MAIN_GUIDE, 1))
        # The workload listens only on the loopback address.
        pod = pod.replace("/run/chancery-agent/public", shape.sockets) + "  hostNetwork: true\n  terminationGracePeriodSeconds: 1\n"
        rule = re.sub("  name: .*", f"  name: {shape.name}", rule) + f"  className: {shape.name}\n  ttl: 120s\n"
        kubectl(f"create namespace {namespace}")
        until("pod", lambda: run("kubectl", "-n", namespace, "apply", "-f", "-", stdin=f"{rule}---\n{pod}"))
        until("first handshake", shape.handshakes)
        shape.check_handshakes()
        yield
        shape.check_handshakes()
        print(f"{shape.handshakes().count('ok ')} handshakes, none failed")
    kubectl(f"delete --wait=false namespace/{namespace} clusterspiffeid/{shape.name}")
