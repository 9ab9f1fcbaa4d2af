"""Clients that run in the background while servers and agents restart."""

import base64
import itertools
import json
import os
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

from .clusters import DOMAIN, Agent, Cluster
from .programs import Version, error_of, require, run
from .svids import jwt_keys, to_pem, verify_jwt, verify_x509

SVID_TTL = 30
AUDIENCE = "upgrade"


class Client:
    """Repeats `step` in a thread. An exception in a step is a fault, which fails the test."""

    pause: float

    def __init__(self, name: str) -> None:
        self.name = name
        self.faults: list[str] = []
        self.stopping = threading.Event()
        self.thread: threading.Thread | None = None

    def step(self) -> None:
        raise NotImplementedError

    def start(self) -> None:
        self.stopping.clear()
        self.thread = threading.Thread(target=self.repeat)
        self.thread.start()

    def stop(self) -> None:
        self.stopping.set()
        if self.thread:
            self.thread.join()

    def repeat(self) -> None:
        while not self.stopping.is_set():
            try:
                self.step()
            except Exception as error:  # noqa: BLE001 - the main thread reports it
                self.faults.append(f"{time.strftime('%T', time.gmtime())} UTC, {self.name}: {error!r}")
            self.stopping.wait(self.pause)


class Writer(Client):
    """Creates entries at each node in turn, with each command line. It does not retry."""

    pause = 0.5

    def __init__(self, cluster: Cluster, versions: list[Version], agents: list[Agent]) -> None:
        super().__init__(f"writer of the {cluster.name} cluster")
        self.cluster = cluster
        self.routes = list(itertools.product(versions, cluster.nodes))
        self.agents = agents
        self.numbers = itertools.count()
        # The paths of the entries that every node must have.
        self.expected: set[str] = set()
        self.acknowledged: Counter[str] = Counter()
        self.used_routes: set[tuple[str, str]] = set()
        self.errors: list[str] = []

    def step(self) -> None:
        number = next(self.numbers)
        client, node = self.routes[number % len(self.routes)]
        if not node.lock.acquire(blocking=False):
            return
        try:
            path = f"/written/{self.cluster.name}/{number}"
            # The agents receive these entries, but the workloads do not match them.
            parent = self.agents[number % len(self.agents)].path
            words = f"entry create -parentID {DOMAIN}{parent} -spiffeID {DOMAIN}{path} -selector unix:uid:{os.getuid() + 1}"
            if error := error_of(lambda: node.call(words, client=client)):
                self.errors.append(f"{node.name} ({node.version.name}): {error}")
            else:
                self.expected.add(path)
                self.used_routes.add((client.name, node.name))
                self.acknowledged[f"{client.name} command line to {node.version.name} server"] += 1
        finally:
            node.lock.release()


class Workload(Client):
    """Fetches and verifies SVIDs. A failed fetch is a fault, and so is an SVID that expires before it is replaced."""

    pause = 2.0

    def __init__(self, agent: Agent, client: Version, root_bundle: Path) -> None:
        super().__init__(f"workload of {agent.name}")
        self.agent = agent
        self.client = client
        self.root_bundle = root_bundle
        self.spiffe_id = f"{DOMAIN}{agent.path}/workload"
        self.selector = f"unix:uid:{os.getuid()}"
        self.fetches = 0
        # For each kind, the expiry of every SVID that it has received.
        self.received: dict[str, dict[str, float]] = {"X.509": {}, "JWT": {}}
        self.valid_until: dict[str, float] = {}
        self.jwt_keys: dict[str, Any] = {}

    def resume(self) -> bool:
        """Fetches once after a planned outage, during which its SVIDs may have expired."""
        self.valid_until = {}
        self.step()
        return True

    def register(self, spiffe_id: str) -> str:
        """Creates an entry that matches this process, and returns its ID."""
        words = f"entry create -parentID {DOMAIN}{self.agent.path} -spiffeID {spiffe_id} -selector {self.selector}"
        created = self.agent.cluster.nodes[0].json(f"{words} -x509SVIDTTL {SVID_TTL} -jwtSVIDTTL {SVID_TTL}")
        return str(created["results"][0]["entry"]["id"])

    def fetch(self, *words: str) -> Any:
        with self.agent.lock:
            self.fetches += 1
            return json.loads(run(self.client.agent, "api", "fetch", *words, "-timeout", "20s", "-output", "json", "-socketPath", self.agent.socket))

    def x509_svids(self) -> dict[str, Any]:
        return {svid["spiffe_id"]: svid for svid in self.fetch("x509")["svids"]}

    def has_svids_from(self, moment: float) -> bool:
        """True if it has SVIDs of both kinds that were signed after that time."""
        return all(self.valid_until.get(kind, 0) > moment + SVID_TTL for kind in self.received)

    def step(self) -> None:
        svid = self.x509_svids()[self.spiffe_id]
        chain = svid["x509_svid"]
        if chain not in self.received["X.509"]:
            bundles = [to_pem(svid["bundle"]), self.root_bundle.read_text()]
            self.received["X.509"][chain] = verify_x509(chain, self.spiffe_id, bundles, self.agent.home)
        self.hold("X.509", chain)

        tokens, key_sets = self.fetch("jwt", "-audience", AUDIENCE, "-spiffeID", self.spiffe_id)
        token = tokens["svids"][0]["svid"]
        self.jwt_keys = jwt_keys(base64.b64decode(key_sets["bundles"][DOMAIN]))
        if token not in self.received["JWT"]:
            self.received["JWT"][token] = verify_jwt(token, self.spiffe_id, AUDIENCE, self.jwt_keys, self.agent.home)
        self.hold("JWT", token)

    def hold(self, kind: str, svid: str) -> None:
        now, expiry = time.time(), self.received[kind][svid]
        previous, self.valid_until[kind] = self.valid_until.get(kind, expiry), expiry
        require(now < expiry, f"received an expired {kind}-SVID")
        require(now < previous, f"had no valid {kind}-SVID for {now - previous:.1f} s")
