"""Clients that create things under ever new names. All of these are deleted or expire, so nothing should accumulate."""

import itertools
import time

from upgrading.clients import Client, Workload
from upgrading.clusters import DOMAIN, Agent
from upgrading.programs import run

# Each run attests its own agents, and deletes them and its entries at the end.
SCENARIOS = [
    "churn --set rate=2 --set watch=true --set api=chancery",
    "register --set rate=2 --set batch=100",
    "attest --set rate=3",
    "sign --set rate=2 --set batch=50 --set api=chancery",
    "register --set rate=2 --set batch=100",
    "renew --set rate=2",
    "steady --set ttl=1m",
    "register --set rate=2 --set batch=100",
    "workload --set rate=10 --set audiences=0",
]


class Load(Client):
    """Runs the scenarios of chancery-load in turn."""

    pause = 0.0
    # Seconds from the start of one run to that of the next. The servers remember deleted entries for an hour, so their
    # memory would follow a rate that changed with the machine's load.
    period = 30

    def __init__(self, agent: Agent) -> None:
        super().__init__(f"load of the {agent.cluster.name} cluster")
        self.agent = agent
        self.runs = 0
        self.started = time.monotonic()

    def step(self) -> None:
        if self.stopping.wait(self.started + self.runs * self.period - time.monotonic()):
            return
        scenario = SCENARIOS[self.runs % len(SCENARIOS)].split()
        self.runs += 1
        if scenario[0] == "workload":
            target = ["--workload-socket", self.agent.socket]
        else:
            target = [word for node in self.agent.cluster.nodes for word in ("--server", node.api, "--admin-socket", node.socket)]
        program = self.agent.version.folder / "chancery-load"
        # Servers of the last release may not report the room in their audit logs.
        target += [flag for flag in ["--displace-audit-events"] if flag in run(program, "run", "--help")]
        run(program, "run", "--threads=1", "--duration=20s", "--set=agents=20", "--scenario", *scenario, *target)


class Administrator(Client):
    """Uses the features that chancery-load does not, at each node in turn."""

    pause = 10.0

    def __init__(self, workload: Workload) -> None:
        self.cluster = workload.agent.cluster
        super().__init__(f"administrator of the {self.cluster.name} cluster")
        self.workload = workload
        self.numbers = itertools.count()
        self.entry = ""
        self.cluster.nodes[0].call(f"swarm create {self.cluster.name} -ttl 1m -kind x509")

    def step(self) -> None:
        number, swarm = next(self.numbers), self.cluster.name
        node = self.cluster.nodes[number % len(self.cluster.nodes)]
        previous, self.entry = self.entry, self.workload.register(f"{self.workload.spiffe_id}-{number}")
        if previous:
            node.call("entry delete -entryID", previous)
        node.call(f"swarm mint {swarm} -task task-{number} -count 20")
        node.call(f"swarm revoke {swarm} -unknown -task task-{number}")
        node.call(f"lock -unknown -spiffeID {DOMAIN}/locked/{swarm}/{number} -reason soak -for 1m")
        node.call(f"invite host invited-{number} -ttl 1m")
        node.call("cluster status")
