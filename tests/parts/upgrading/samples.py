"""Records the data directories of one release for tests/samples, with what a bridge version exports from them.

The bridge is 0.5.0 for older releases, and otherwise the release itself.
"""

import itertools
import json
import re
import secrets
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from .clusters import DOMAIN, Agent, Cluster, Node
from .programs import Failure, Version, error_of, require, run, say, until

OLDEST_LEVEL = 24
# Only programs with the feature `faults` read it. Others take ten minutes for each level.
SHORT_LEVEL_DELAY = {"CHANCERY_FAULT_LEVEL_OFFERED_MS": "1"}
EXPORTS = ["entry show", "agent list", "bundle show", "bundle list", "lock list", "role list", "department list", "swarm list"]


class DiskCluster(Cluster):
    """A cluster with keys in files, so that a copy of its folder is complete."""

    def __init__(self, home: Path, version: Version, ports: Iterator[int], cleanup: ExitStack, size: int) -> None:
        super().__init__(home, version, ports, cleanup, size)
        (home / "passphrase").write_text(secrets.token_hex(16))
        # The paths of the entries in its backups, if it has any.
        self.in_backups: list[str] = []
        for node in self.nodes:
            self.configure_keys(node)

    def configure_keys(self, node: Node) -> None:
        self.configure(node, f"""
            [keys]
            backend = "disk"
            [keys.disk]
            directory = "{node.home}/keys"
            passphrase_file = "{self.home}/passphrase"
        """)

    def fill(self) -> None:
        """Creates objects of each kind that the version has."""
        node = self.nodes[0]
        version = node.version
        is_level_25 = self.level() >= 25
        for role in ("kept", "banned"):
            earlier = node.agents()
            agent = Agent(self, role, version)
            node.call(f"entry create -parentID {DOMAIN}{agent.path} -spiffeID {DOMAIN}/{role} -selector unix:uid:0")
            agent.restart(version)
            agent.stop()
            if is_level_25 and role == "kept":
                # Without the files that tie it to this machine.
                shutil.copytree(agent.home / "data", self.home / "agent", ignore=shutil.ignore_patterns("agent.machine-id", "agent.cache-path"))
            shutil.rmtree(agent.home)
        (last,) = node.agents() - earlier
        node.call("agent ban -spiffeID", DOMAIN + last)
        node.call("bundle set -id spiffe://other.org -path", self.bundle)
        revoke = "revoke research -task t1" + " -unknown" * is_level_25
        for verb, commands in {
            "swarm": ["create research -kind x509", revoke, revoke],
            "department": ["create payments"],
            "role": [f"bind editor -department payments -spiffeID {DOMAIN}/editor"],
            "lock": [f"-spiffeID {DOMAIN}/banned -reason review"],
        }.items():
            if not error_of(partial(run, version.server, verb, "-h")):
                for command in commands:
                    node.call(f"{verb} {command}")
        if is_level_25:
            self.fill_level_25()

    def fill_level_25(self) -> None:
        """The keys are shared, the swarm has a key, and the kept host has a lasting one. This adds the rest, and both kinds of backups."""
        node = self.nodes[0]
        entry = f"entry create -parentID {DOMAIN}/host/{self.name}/kept -selector unix:uid:1"
        for command in [
            f"{entry} -entryID values -spiffeID {DOMAIN}/values -claim team=pay -subject OU=pay -ip 192.0.2.1",
            f"{entry} -entryID former -spiffeID {DOMAIN}/former",
            "entry delete -entryID former",
            f"host group host/{self.name}/kept",
            "department create shop -allowParent /shared -anyProcess -allowNamespace shop -allowClaim team=shop -allowIP 192.0.2.0/24",
            "invite host later -count 2",
            "rotate -kind jwt",
        ]:
            node.call(command)
        node.offline(node.version, "backup recovery-key -file", self.home / "recovery-key")
        node.call("backup save -file", self.home / "state.backup")
        (self.home / "backups").mkdir()
        node.offline(node.version, "backup full -directory", self.home / "backups")
        (newest,) = (self.home / "backups").glob("*.age")
        newest.rename(self.home / "full.age")
        shutil.rmtree(self.home / "backups")
        self.in_backups = sorted(node.entries())

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()

    def wait_for_level(self, level: int) -> None:
        until(f"feature level {level}", lambda: self.level() >= level, 4 * 3600)

    def copy_to(self, folder: Path) -> None:
        """Copies the files of the stopped nodes, without the configuration, which has absolute paths."""
        shutil.copytree(self.home, folder, ignore=shutil.ignore_patterns("*.toml", "output.log", "*.sock", "LOG*", "reserve"))


class Recorder:
    def __init__(self, folder: Path, release: Version, bridge: Version, ports: Iterator[int], cleanup: ExitStack) -> None:
        self.folder, self.release, self.bridge, self.ports, self.cleanup = folder, release, bridge, ports, cleanup
        self.archive = folder / "archive"
        self.numbers = itertools.count()
        self.acknowledged: list[str] = []

    def cluster(self, name: str, size: int) -> DiskCluster:
        self.acknowledged = []
        cluster = DiskCluster(self.folder / name, self.release, self.ports, self.cleanup, size)
        cluster.start()
        cluster.fill()
        return cluster

    def record_killed(self, name: str, size: int) -> None:
        """Kills all nodes under writes, one after the other, until the last one has log entries that are not applied."""
        cluster = self.cluster(name, size)
        for _ in range(20):
            leader = cluster.nodes[0].json("cluster status")["leader"]
            last = next(node for node in cluster.nodes if node.json("cluster status")["node_id"] == leader)
            with self.writes(last):
                for node in cluster.nodes:
                    if node is not last:
                        self.wait_for_writes()
                        kill_during_sync(node)
                if size == 1:
                    self.wait_for_writes()
                kill_during_sync(last, has_majority=size == 1)
            ends = [self.positions(node) for node in cluster.nodes]
            say(f"{name}: applied and last log entry of each node: {ends}")
            if len(set(ends)) == size and all(applied < end for applied, end in ends):
                break
            cluster.start()
        else:
            raise Failure("the nodes had no different positions with unapplied log entries in 20 attempts")
        cluster.copy_to(self.archive / name)
        by_length = sorted(cluster.nodes, key=lambda node: ends[cluster.nodes.index(node)][1], reverse=True)
        written = int(time.time())
        # Of these two, only the longest log can win the election. So no log entry is discarded.
        for node in {by_length[0], by_length[-1]}:
            self.start_bridge(node)
        until("a leader", lambda: by_length[0].json("cluster status")["leader"])
        for node in by_length[1:-1]:
            self.start_bridge(node)
        self.describe(cluster, written, {"longest_log": by_length[0].home.name, "applied_and_last": ends})
        cluster.stop()

    def record_upgraded(self, name: str) -> None:
        """Upgrades three nodes to the bridge version, and keeps the third one's files from before."""
        cluster = self.cluster(name, 3)
        cluster.nodes[2].stop()
        shutil.copytree(cluster.nodes[2].home / "data", cluster.home / "outdated-data")
        cluster.nodes[2].start(self.release)
        cluster.wait_until_ready()
        for node in cluster.nodes:
            node.environment |= SHORT_LEVEL_DELAY
            cluster.replace(node, self.bridge)
        description = self.description(cluster, int(time.time()), {})
        cluster.stop()
        cluster.copy_to(self.archive / name)
        (self.archive / name / "sample.json").write_text(description)

    def start_bridge(self, node: Node) -> None:
        node.environment |= SHORT_LEVEL_DELAY
        node.start(self.bridge)

    def describe(self, cluster: DiskCluster, written: int, more: dict[str, Any]) -> None:
        (self.archive / cluster.name / "sample.json").write_text(self.description(cluster, written, more))

    def description(self, cluster: DiskCluster, written: int, more: dict[str, Any]) -> str:
        cluster.wait_until_ready()
        cluster.wait_for_level(OLDEST_LEVEL)
        node = cluster.nodes[0]
        missing = set(self.acknowledged) - node.entries()
        require(not missing, f"version {self.bridge.name} lacks acknowledged entries: {missing}")
        return json.dumps({
            "written": written,
            "cluster_id": node.json("cluster status")["cluster_id"],
            "feature_level": cluster.level(),
            "in_backups": cluster.in_backups,
            "peers": [node.peer for node in cluster.nodes],
            "acknowledged": self.acknowledged,
            "exports": {command: node.json(command) for command in EXPORTS},
        } | more, indent=1)

    def positions(self, node: Node) -> tuple[int, int]:
        """The last applied log entry of a stopped node, and its last one. Reads a copy, to keep the files as they are."""
        data, original = node.home / "data", node.home / "original"
        data.rename(original)
        shutil.copytree(original, data)
        plan = error_of(partial(node.offline, self.bridge, "cluster recover"))
        shutil.rmtree(data)
        original.rename(data)
        ends = [int(end) for end in re.findall(r"og entries \d+ to (\d+)", plan)]
        require(ends, f"`cluster recover` names no log entries: {plan}")
        return ends[0], ends[-1]

    @contextmanager
    def writes(self, node: Node) -> Iterator[None]:
        stopping = threading.Event()

        def write() -> None:
            while not stopping.is_set():
                path = f"/written/{next(self.numbers)}"
                if not error_of(partial(node.call, f"entry create -parentID {DOMAIN}/none -spiffeID {DOMAIN}{path} -selector a:b")):
                    self.acknowledged.append(path)

        writers = [threading.Thread(target=write) for _ in range(3)]
        for writer in writers:
            writer.start()
        try:
            yield
        finally:
            stopping.set()
            for writer in writers:
                writer.join()

    def wait_for_writes(self) -> None:
        wanted = len(self.acknowledged) + 3
        until("acknowledged writes", lambda: len(self.acknowledged) >= wanted)


def kill_during_sync(node: Node, has_majority: bool = True) -> None:
    """Sends SIGKILL when the node begins to sync a file. A leader without a majority has unapplied log entries anyway."""
    process, node.process = node.process, None
    if process is None:
        raise Failure(f"{node.name} does not run")
    if has_majority:
        inject = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:signal=KILL"]
        subprocess.run(["strace", "-f", "-qq", "-o", "/dev/null", *inject, "-p", str(process.pid)], timeout=60, check=False)
    process.kill()
    process.wait()
