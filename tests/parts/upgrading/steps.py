"""The steps of tests/parts/upgrade, in order."""

import itertools
import json
import re
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from .clients import Client, Workload, Writer
from .clusters import DOMAIN, Agent, Cluster, Node, free_ports
from .programs import Daemon, Version, error_of, require, run, say, until

# Programs with the feature `faults` raise the feature level after this time. Others ignore it, and wait ten minutes.
SHORT_LEVEL_DELAY = {"CHANCERY_FAULT_LEVEL_OFFERED_MS": "15000"}


class Upgrade:
    def __init__(self, folder: Path, old: Version, new: Version, cleanup: ExitStack) -> None:
        self.folder, self.old, self.new, self.cleanup = folder, old, new, cleanup
        ports = free_ports(cleanup)
        self.root = Cluster(folder / "root", old, ports, cleanup)
        self.downstream = Cluster(folder / "downstream", old, ports, cleanup)
        self.clusters = [self.root, self.downstream]
        self.numbers = itertools.count()
        self.daemons: list[Daemon] = [*self.root.nodes, *self.downstream.nodes]
        self.changing_agents: list[Agent] = []
        self.writers: list[Writer] = []
        self.workloads: list[Workload] = []
        self.backup = folder / "old.backup"
        self.in_backup: set[str] = set()
        self.old_level = 0
        self.checks = 0
        # Faults after which the remaining steps can still run.
        self.faults: list[str] = []

    @property
    def clients(self) -> list[Client]:
        return [*self.writers, *self.workloads]

    def run(self, first: str, skip_level: bool) -> None:
        self.cleanup.callback(self.print_counts)
        self.start()
        self.upgrade_and_go_back()
        for cluster in self.clusters if first == "root" else reversed(self.clusters):
            self.upgrade_again(cluster, skip_level, by_command=cluster.name != first)
        if skip_level:
            say("skipped: the feature level, new features, and the old program's refusal to start")
        else:
            self.use_new_features()
            if self.old_level < self.new_level:
                self.start_old_program()
            else:
                say("skipped: the old program's refusal to start, because both versions have the same feature level")
        self.restore(self.old)
        self.restore(self.new)
        self.stop_clients()
        self.check_faults()
        require(not self.faults, "\n".join(self.faults))

    def start(self) -> None:
        for version in (self.old, self.new):
            say(f"{version.name}: {run(version.server, '--version').strip()} in {version.folder}")
        self.root.start_as_root()
        self.downstream.start_below(self.root)
        self.old_level = self.root.level()
        say(f"the old clusters run at feature level {self.old_level}")
        for cluster in self.clusters:
            self.start_agents(cluster)
            cluster.nodes[0].call(f"swarm create {cluster.name} -ttl 2h -kind x509")
            cluster.nodes[0].call(f"swarm mint {cluster.name} -task revoked")
            cluster.nodes[0].call(f"swarm revoke {cluster.name} -task revoked")
        self.cleanup.callback(self.stop_clients)
        for client in self.clients:
            client.start()
        self.check("old servers, with old and new agents")
        self.in_backup = self.root.nodes[0].entries()
        self.root.nodes[0].call("backup save -file", self.backup)

    def start_agents(self, cluster: Cluster) -> None:
        """One agent is always old, one is always new, and one changes its version."""
        agents = [Agent(cluster, "old", self.old), Agent(cluster, "new", self.new), Agent(cluster, "changing", self.old)]
        for agent in agents:
            workload = Workload(agent, self.new, self.root.bundle)
            workload.register(workload.spiffe_id)
            self.workloads.append(workload)
            self.cleanup.callback(agent.stop)
            agent.restart(agent.version)
        self.daemons += agents
        self.changing_agents.append(agents[-1])
        self.writers.append(Writer(cluster, [self.old, self.new], agents))

    def upgrade_and_go_back(self) -> None:
        self.roll(self.downstream, self.new)
        self.restart_agents(self.new)
        self.check("a new downstream cluster below an old root")
        self.roll(self.root, self.new)
        self.check("new servers at the old feature level")
        for cluster in self.clusters:
            require(cluster.level() == self.old_level, f"the {cluster.name} cluster raised its feature level before the test could go back")
        self.roll(self.downstream, self.old)
        self.restart_agents(self.old)
        self.check("an old downstream cluster below a new root")
        self.roll(self.root, self.old)
        self.restart_agents(self.old)
        self.check("old servers again")

    def upgrade_again(self, cluster: Cluster, skip_level: bool, by_command: bool) -> None:
        """The feature level rises by itself, or by `finish-upgrade`."""
        if not skip_level and not by_command:
            for node in cluster.nodes:
                node.environment |= SHORT_LEVEL_DELAY
        self.roll(cluster, self.new)
        if not skip_level:
            say(f"waiting for the feature level of the {cluster.name} cluster")
            if by_command:
                until("`finish-upgrade`", partial(cluster.nodes[0].call, "cluster finish-upgrade"))
            until("the highest feature level", lambda: cluster.level() == self.new_level, 900)
            self.check_upgrade_actions()
            if cluster is self.root:
                # The changelog's action for hosts that share a name, as the downstream servers do.
                cluster.nodes[0].call("host group downstream")
        self.restart_agents(self.new)
        self.check(", ".join(f"{each.name} {each.nodes[0].version.name} at level {each.level()}" for each in self.clusters))

    def check_upgrade_actions(self) -> None:
        """At the new level, the root names its downstream cluster for as long as that is old."""

        def is_named() -> bool:
            return "/downstream/server" in str(self.root.nodes[0].json("status").get("upgrade_actions"))

        if self.root.level() == self.new_level:
            is_old = self.downstream.nodes[0].version == self.old
            until("the upgrade action for the downstream cluster", lambda: is_named() == is_old)

    @property
    def new_level(self) -> int:
        """The last level in the table of docs/runbooks/upgrade.md."""
        page = Path(__file__).parents[3] / "docs/runbooks/upgrade.md"
        return max(map(int, re.findall(r"^\| (\d+) \|", page.read_text(), re.MULTILINE)))

    def roll(self, cluster: Cluster, version: Version) -> None:
        """Replaces node after node, and checks the cluster after each."""
        say(f"the {cluster.name} cluster changes to the {version.name} version")
        writer = self.writers[self.clusters.index(cluster)]
        for node in cluster.nodes:
            cluster.replace(node, version)
            self.check_status(cluster)
            # Each version leads the mixed cluster once.
            if [each.version for each in cluster.nodes].count(self.old) == 1:
                cluster.make_leader(self.new)
                self.check_writes(writer)
                cluster.make_leader(self.old)
            self.check_writes(writer)
            self.check_swarm(cluster)
            self.check_apply(cluster)
            self.check_new_hosts(cluster)
            self.check_faults()

    def restart_agents(self, version: Version) -> None:
        for agent in self.changing_agents:
            agent.restart(version)

    def use_new_features(self) -> None:
        for workload in self.workloads:
            node, name = workload.agent.cluster.nodes[0], workload.agent.path[1:].replace("/", "-")
            entry = {"name": name, "spiffe_id": f"/applied/{name}", "parent_id": workload.agent.path, "selectors": [workload.selector]}
            file = self.folder / "set.json"
            file.write_text(json.dumps({"set": name, "entries": [entry]}))
            node.call("apply -yes", file)
            self.wait_for_identity(workload, f"{DOMAIN}/applied/{name}")
            self.check_lock(workload)
        self.root.nodes[0].call("department create payments")
        for node in self.root.nodes:
            until(f"the department on {node.name}", partial(node.call, "department show payments"))
        self.check("a department, locks, and entries from `apply` at all agents")

    def start_old_program(self) -> None:
        """The old server refuses the data, and leaves it usable for the new one."""
        for cluster in self.clusters:
            node = cluster.nodes[2]
            with node.lock:
                node.stop()
                node.start(self.old)
                message = until(f"the old program to exit on {node.name}", partial(error_of, node.check_running))
                say(message)
                if "feature level" not in message or "exited with 1:" not in message:
                    self.faults.append(f"the old program does not name the feature level when it refuses to start: {message}")
                node.stop()
                node.start(self.new)
                cluster.wait_until_ready()
        self.check("the new program runs again on those nodes")

    def restore(self, version: Version) -> None:
        """Follows docs/runbooks/back-up-and-restore.md for the root cluster, with the old version's backup."""
        say(f"the {version.name} version restores the old backup")
        self.stop_clients()
        for writer in self.writers:
            self.check_acknowledged(writer)
        nodes = self.root.nodes
        for node in nodes:
            node.stop()
        for node in nodes:
            node.environment = {key: value for key, value in node.environment.items() if key not in SHORT_LEVEL_DELAY}
            node.offline(version, "cluster rejoin -yes")
        run(version.server, "backup", "verify", "-file", self.backup)
        nodes[0].offline(version, "backup restore -file", self.backup)
        nodes[0].start(version)
        until("the restored node to serve", partial(nodes[0].call, "healthcheck"))
        for node in nodes[1:]:
            node.start(version)
        self.root.wait_until_ready()
        # `apply` has pruned these after the backup. Only the new version repeats such deletions.
        pruned = {path for path in self.in_backup if path.startswith("/mixed/")}
        back = pruned & nodes[0].entries()
        require(back == (pruned if version == self.old else set()), f"of the pruned entries {sorted(pruned)}, the restore has {sorted(back)}")
        self.writers[0].expected = self.in_backup - pruned
        self.check_acknowledged(self.writers[0])
        for workload in self.workloads:
            until(f"SVIDs for the {workload.name}", workload.resume)
        for client in self.clients:
            client.start()
        self.check(f"the root cluster is restored at feature level {self.root.level()}")

    def stop_clients(self) -> None:
        for client in self.clients:
            client.stopping.set()
        for client in self.clients:
            client.stop()

    def check(self, state: str) -> None:
        """Checks everything in the current mix of versions."""
        self.checks += 1
        self.rotate_downstream_authorities()
        rotated = time.time()
        for workload in self.workloads:
            spiffe_id = f"{workload.spiffe_id}-{self.checks}"
            entry = workload.register(spiffe_id)
            self.wait_for_identity(workload, spiffe_id)
            workload.agent.cluster.nodes[1].call("entry delete -entryID", entry)
        for writer in self.writers:
            self.check_writes(writer)
            self.check_swarm(writer.cluster)
            self.check_apply(writer.cluster)
            self.check_new_hosts(writer.cluster)
        for workload in self.workloads:
            until(f"renewed SVIDs for the {workload.name}", partial(workload.has_svids_from, rotated))
        for cluster in self.clusters:
            self.check_status(cluster)
        self.check_faults()
        say(f"passed: {state}")

    def rotate_downstream_authorities(self) -> None:
        """The root signs a CA certificate for a downstream node, and distributes its new JWT key to all agents."""
        node = self.downstream.nodes[self.checks % 3]
        ids = {kind: node.json(f"localauthority {kind} prepare")["prepared_authority"]["authority_id"] for kind in ("x509", "jwt")}
        until(
            f"the new JWT key of {node.name} at all agents",
            lambda: all(ids["jwt"] in workload.jwt_keys for workload in self.workloads),
        )
        for kind, authority in ids.items():
            node.call(f"localauthority {kind} activate -authorityID", authority)

    def wait_for_identity(self, workload: Workload, spiffe_id: str) -> None:
        until(f"{spiffe_id} at {workload.agent.name}", lambda: spiffe_id in workload.x509_svids())

    def check_writes(self, writer: Writer) -> None:
        """Each command line writes through each node, and all nodes have all acknowledged writes."""
        writer.used_routes = set()
        until(f"a write through each {writer.cluster.name} node by each command line", lambda: len(writer.used_routes) == len(writer.routes))
        self.check_acknowledged(writer)

    def check_acknowledged(self, writer: Writer) -> None:
        expected = writer.expected.copy()
        for node in writer.cluster.nodes:
            missing = sorted(expected - node.entries())
            require(not missing, f"{node.name} lacks {len(missing)} acknowledged entries, such as {missing[:5]}")

    def check_swarm(self, cluster: Cluster) -> None:
        """Each node mints, but not for the task that the old version has revoked."""

        def mint(node: Node, task: str) -> str:
            return node.call(f"swarm mint {cluster.name} -task {task}")

        for node in cluster.nodes:
            until(f"{node.name} to mint", partial(mint, node, "allowed"), 30)
            error = error_of(partial(mint, node, "revoked"))
            require("is revoked" in error, f"{node.name} does not refuse the revoked task: {error or 'it minted'}")

    def check_apply(self, cluster: Cluster) -> None:
        """Each command line creates, changes and prunes entries at each node. The other one then finds no difference."""
        file = self.folder / "mixed.json"
        for node, (client, other) in itertools.product(cluster.nodes, itertools.permutations([self.old, self.new])):
            number = next(self.numbers)
            paths = {"changed": f"/mixed/changed-{number}", f"new-{number}": f"/mixed/new-{number}"}
            entries = [{"name": name, "spiffe_id": path, "parent_id": "/host/none", "selectors": ["unix:uid:1"]} for name, path in paths.items()]
            file.write_text(json.dumps({"set": "mixed", "entries": entries}))
            node.call("apply -yes -prune", file, client=client)
            node.call("plan -prune", file, client=other)
            found = {path for path in node.entries() if path.startswith("/mixed/")}
            require(found == set(paths.values()), f"after `apply` by the {client.name} command line, {node.name} has {sorted(found)}")

    def check_new_hosts(self, cluster: Cluster) -> None:
        """An agent of each version attests with a join token, and serves an SVID. It is evicted, or it would count as silent."""
        node = cluster.nodes[0]
        for version in (self.old, self.new):
            earlier = node.agents()
            agent = Agent(cluster, f"late-{next(self.numbers)}", version)
            workload = Workload(agent, version, self.root.bundle)
            workload.register(workload.spiffe_id)
            try:
                agent.restart(version)
            finally:
                agent.stop()
            (path,) = node.agents() - earlier
            node.call("agent evict -spiffeID", DOMAIN + path)

    def check_lock(self, workload: Workload) -> None:
        """A lock at the root takes an identity from a workload, whatever its cluster and the version of its agent."""
        spiffe_id = f"{workload.spiffe_id}-locked"
        workload.register(spiffe_id)
        self.wait_for_identity(workload, spiffe_id)
        # The root does not know the entries of the downstream cluster.
        self.root.nodes[0].call("lock -unknown -reason upgrade -spiffeID", spiffe_id)
        until(f"{workload.agent.name} to withdraw {spiffe_id}", lambda: spiffe_id not in workload.x509_svids())
        self.root.nodes[0].call("unlock -spiffeID", spiffe_id)
        self.wait_for_identity(workload, spiffe_id)

    def check_status(self, cluster: Cluster) -> None:
        """An operator sees no problem on any node."""
        for node in cluster.nodes:
            probe = partial(node.call, "cluster status -check")
            if error := error_of(partial(until, f"a good status on {node.name} ({node.version.name})", probe, 60)):
                say(error)
                self.faults.append(error)

    def check_faults(self) -> None:
        for daemon in self.daemons:
            daemon.check_running()
            require("panicked" not in daemon.log.read_text(errors="replace"), f"{daemon.name} has panicked")
        self.collect_client_faults()

    def collect_client_faults(self) -> None:
        for client in self.clients:
            while client.faults:
                self.faults.append(client.faults.pop(0))
                say(f"fault: {self.faults[-1]}")

    def print_counts(self) -> None:
        self.collect_client_faults()
        for writer in self.writers:
            print(f"{writer.name}: {writer.acknowledged.total()} acknowledged, {len(writer.errors)} failed")
            for text, count in [*sorted(writer.acknowledged.items()), *Counter(writer.errors).items()]:
                print(f"  {count:5} {text}")
        for workload in self.workloads:
            verified = " and ".join(f"{len(svids)} {kind}-SVIDs" for kind, svids in workload.received.items())
            print(f"{workload.name}: {workload.fetches} fetches, {verified} verified")
        print(f"faults: {len(self.faults)}", flush=True)
