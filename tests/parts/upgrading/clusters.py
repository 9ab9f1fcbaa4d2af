"""Clusters and agents on loopback. Their configuration has only keys of version 0.1.0, and is written once."""

import json
import random
import secrets
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .programs import Daemon, Failure, Version, require, run, until

DOMAIN = "spiffe://example.org"
# Agents and downstream nodes renew their own SVIDs several times during a run.
AGENT_TTL = "2m"


class Node(Daemon):
    def __init__(self, name: str, home: Path, version: Version, ports: Iterator[int]) -> None:
        super().__init__(name, home, version)
        self.api = f"127.0.0.1:{next(ports)}"
        self.peer = f"127.0.0.1:{next(ports)}"
        self.socket = home / "api.sock"
        self.environment: dict[str, str] = {}
        # Held during a restart, so that writers choose another node.
        self.lock = threading.Lock()

    def start(self, version: Version) -> None:
        self.spawn(version, [version.server, "server", "run", "-config", self.config], self.environment)

    def call(self, words: str, *more: str | Path, client: Version | None = None) -> str:
        """Runs the command line, by default that of the node's version."""
        return run((client or self.version).server, *words.split(), *more, "-socketPath", self.socket)

    def json(self, words: str, *more: str | Path, client: Version | None = None) -> Any:
        return json.loads(self.call(words, *more, "-output", "json", client=client))

    def offline(self, version: Version, words: str, *more: str | Path) -> str:
        """Runs a command that reads the node's configuration, and needs no server."""
        return run(version.server, *words.split(), *more, "-config", self.config, environment=self.environment)

    def entries(self) -> set[str]:
        """The paths of all entries."""
        return {entry["spiffe_id"]["path"] for entry in self.json("entry show")["entries"]}

    def agents(self) -> set[str]:
        """The paths of all attested agents."""
        return {agent["id"]["path"] for agent in self.json("agent list")["agents"]}

    def join_token(self, path: str, file: Path) -> None:
        file.write_text(self.call("token generate -spiffeID", DOMAIN + path).split()[1])


class Cluster:
    def __init__(self, home: Path, version: Version, ports: Iterator[int], cleanup: ExitStack, size: int = 3) -> None:
        self.name = home.name
        self.home = home
        self.bundle = home / "bundle.pem"
        self.nodes = [Node(f"{self.name} node {n}", home / f"node-{n}", version, ports) for n in range(1, size + 1)]
        self.servers = json.dumps([node.api for node in self.nodes])
        # Further keys of [issuance], and further sections.
        self.settings = ""
        (home / "secret").write_text(secrets.token_hex(32))
        for node in self.nodes:
            cleanup.callback(node.stop)

    def start_as_root(self) -> None:
        modules = [*Path("/usr/lib").glob("softhsm/libsofthsm2.so"), *Path("/usr/lib").glob("*/softhsm/libsofthsm2.so")]
        require(modules, "libsofthsm2.so is missing; run `make setup`")
        (self.home / "tokens").mkdir()
        (self.home / "softhsm2.conf").write_text(f"directories.tokendir = {self.home}/tokens\nlog.level = ERROR\n")
        for name in ("pin", "so-pin"):
            (self.home / name).write_text(secrets.token_hex(8))
        for node in self.nodes:
            node.environment["SOFTHSM2_CONF"] = str(self.home / "softhsm2.conf")
            self.configure(node, f"""
                [keys]
                backend = "pkcs11"
                [keys.pkcs11]
                module = "{modules[0]}"
                token_label = "chancery"
                pin_file = "{self.home}/pin"
            """)
        self.nodes[0].offline(self.nodes[0].version, "hsm init -soPinFile", self.home / "so-pin")
        self.start()

    def start_below(self, root: "Cluster") -> None:
        parent = root.nodes[0]
        (self.home / "passphrase").write_text(secrets.token_hex(16))
        for node in self.nodes:
            parent.join_token("/downstream", node.home / "token")
            self.configure(node, f"""
                [keys]
                backend = "disk"
                [keys.disk]
                directory = "{node.home}/keys"
                passphrase_file = "{self.home}/passphrase"
                [upstream]
                authority = "parent"
                [upstream.parent]
                servers = {root.servers}
                name = "{self.name}"
                trust_bundle_path = "{root.bundle}"
                join_token_file = "{node.home}/token"
            """)
        parent.call(f"entry create -parentID {DOMAIN}/downstream -spiffeID {DOMAIN}/downstream/server -selector chancery:node -downstream")
        self.start()

    def configure(self, node: Node, rest: str) -> None:
        """Writes the configuration, with the sections in `rest` at its end."""
        node.config.write_text(f"""
            trust_domain = "example.org"
            data_dir = "{node.home}/data"
            [api]
            address = "{node.api}"
            admin_socket = "{node.socket}"
            [peer]
            address = "{node.peer}"
            [cluster]
            peers = {json.dumps([other.peer for other in self.nodes])}
            secret_file = "{self.home}/secret"
            [storage]
            reserve_mib = 0
            [issuance]
            agent_ttl = "{AGENT_TTL}"
            {self.settings}
            {rest}
        """)

    def start(self) -> None:
        for node in self.nodes:
            node.start(node.version)
        self.wait_until_ready()
        self.bundle.write_text(self.nodes[0].call("bundle show"))

    def replace(self, node: Node, version: Version) -> None:
        """Follows docs/runbooks/upgrade.md for one node."""
        node.offline(version, "server validate")
        with node.lock:
            node.call("cluster status", client=version)
            node.stop()
            node.start(version)
            self.wait_until_ready()

    def wait_until_ready(self) -> None:
        def is_ready(node: Node) -> bool:
            node.check_running()
            node.call("healthcheck")
            members = node.json("cluster status")["members"]
            ready = [m for m in members if m["reachable"] and not m["not_ready"] and m["role"] in ("leader", "voter")]
            require(len(ready) == len(self.nodes), f"{node.name} reports {members}")
            return True

        until(f"all voters to be ready in the {self.name} cluster", lambda: all(map(is_ready, self.nodes)))

    def make_leader(self, version: Version) -> None:
        """Moves the leadership to a node of that version."""
        nodes = {node.json("cluster status")["node_id"]: node for node in self.nodes if node.version == version}
        target, node = next(iter(nodes.items()))

        def leads() -> bool:
            if node.json("cluster status")["leader"] in nodes:
                return True
            node.call("cluster transfer-leader -to", target)
            return False

        until(f"a leader of the {version.name} version in the {self.name} cluster", leads)

    def level(self) -> int:
        """The lowest feature level that a node reports."""
        return min(int(node.json("cluster status")["feature_level"]) for node in self.nodes)


class Agent(Daemon):
    def __init__(self, cluster: Cluster, role: str, version: Version) -> None:
        super().__init__(f"{cluster.name} agent {role}", cluster.home / f"agent-{role}", version)
        self.cluster = cluster
        self.path = f"/host/{cluster.name}/{role}"
        self.socket = self.home / "public/api.sock"
        # Held during a restart, so that the workload waits.
        self.lock = threading.Lock()
        cluster.nodes[0].join_token(self.path, self.home / "token")
        self.config.write_text(f"""
            trust_domain = "example.org"
            servers = {cluster.servers}
            trust_bundle_path = "{cluster.bundle}"
            join_token_file = "{self.home}/token"
            data_dir = "{self.home}/data"
            socket_path = "{self.socket}"
        """)

    def restart(self, version: Version) -> None:
        def serves() -> bool:
            self.check_running()
            run(version.agent, "api", "fetch", "x509", "-silent", "-timeout", "10s", "-socketPath", self.socket)
            return True

        with self.lock:
            self.stop()
            self.spawn(version, [version.agent, "run", "-config", self.config], {})
            until(f"{self.name} to serve", serves)


def free_ports(cleanup: ExitStack) -> Iterator[int]:
    """Returns 15 free ports below the ephemeral range, so that no client takes one while its node restarts.

    The port before them stays bound, which reserves the block against other runs.
    """
    for first in random.sample(range(24000, 32000, 16), 50):
        with ExitStack() as probes:
            sockets = [probes.enter_context(socket.socket()) for _ in range(16)]
            try:
                for offset, probe in enumerate(sockets):
                    probe.bind(("127.0.0.1", first + offset))
            except OSError:
                continue
            cleanup.enter_context(sockets[0].dup())
            return iter(range(first + 1, first + 16))
    raise Failure("found no 16 free ports in a row between 24000 and 32000; stop other tests")
