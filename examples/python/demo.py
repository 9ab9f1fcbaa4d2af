"""The steps and checks of `make demo-swarm`. scripts/demo-swarm starts the cluster and the tool server, then this.

    demo.py DIR ISSUER TOOLS MCP_SERVER
"""

import asyncio
import json
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import aiohttp
import jwt
from chancery_sdk import Agent, ChanceryError, Minter, PermissionDeniedError
from chancery_sdk.mcp import AgentAuth
from mcp import Client
from mcp.types import TextContent

from tool_client import ToolClient

SWARM = "research"
PREFIX = f"spiffe://example.org/swarm/{SWARM}"
SUPERVISOR = "spiffe://example.org/supervisor"
AUDIENCE = "https://login.partner.example"
TASKS = [f"task-{number:02}" for number in range(1, 11)]
REVOKED = "task-07"
MINT_SECONDS = 10

T = TypeVar("T")
Record = dict[str, Any]


class Failed(Exception):
    """A check of the demo failed."""


class Demo:
    def __init__(self, folder: Path, issuer: str, tools: str, mcp_url: str, session: aiohttp.ClientSession) -> None:
        self.folder = folder
        self.issuer = issuer
        self.mcp_url = mcp_url
        self.session = session
        self.nodes: list[Record] = json.loads((folder / "cluster/cluster.json").read_text())["nodes"]
        self.living = list(self.nodes)
        self.supervisor = Minter(SWARM, servers=[node["api"] for node in self.nodes], spiffe_id=SUPERVISOR)
        self.tools = ToolClient(session, tools, "spiffe://example.org/tools", self.supervisor.source)
        self.agents: list[Agent] = []
        self.parents: dict[str, str] = {}

    async def run(self) -> None:
        await self.tool_event("listening")
        await self.call_for_user()
        await self.mint_and_kill()
        await self.call_tools()
        await self.delegate()
        await self.verify_grants()
        await self.revoke()
        await self.show_tree()
        await self.trace()

    async def mint_and_kill(self) -> None:
        step("the supervisor creates 1,000 agents in 10 tasks; halfway the leader is killed (SIGKILL)")
        leader = await self.leader()
        started = time.monotonic()
        await asyncio.gather(*map(self.start_task, TASKS[:5]))
        first, calls = list(self.agents), 0

        async def keep_calling() -> None:
            nonlocal calls
            while len(self.agents) < 1000:
                answers = await self.call_both_ways(first[calls // 2 % len(first)])
                check(answers == "accepted", f"a tool call failed during the failover: {answers}")
                calls += 2

        [dead] = [node for node in self.nodes if node["id"] == leader]
        os.kill(dead["pid"], signal.SIGKILL)
        self.living.remove(dead)
        print(f"node {leader} is killed after {len(self.agents)} agents")
        await asyncio.gather(keep_calling(), *map(self.start_task, TASKS[5:]))
        seconds = time.monotonic() - started

        check(len({agent.spiffe_id for agent in self.agents}) == 1000, "there are not 1,000 different IDs")
        check(Counter(map(task_of, self.agents)) == dict.fromkeys(TASKS, 100), "a task does not have 100 agents")
        check(seconds <= MINT_SECONDS, f"minting took {seconds:.1f} s, more than {MINT_SECONDS} s")
        retries = self.supervisor.retries
        check(retries["failover"] > 0, "no call failed over")
        generations = Counter(agent.spiffe_id.removeprefix(PREFIX).count("/") - 1 for agent in self.agents)
        print(f"1,000 agents in {seconds:.1f} s, each with its own key, X.509-SVID, WIT-SVID and WAG")
        print(f"the supervisor minted {generations[1]}, which minted {generations[2]} children, which minted {generations[3]}")
        print(f"no mint failed; retries: {retries['failover']} on another node, {retries['pushback']} after a pushback")
        print(f"{calls} tool calls since the kill, none failed")
        print(f"node {await self.leader(other_than=leader)} is the new leader")

    async def start_task(self, task: str) -> None:
        """10 agents, each with 3 children that may only read, each with 2 children."""

        async def branch(parent: Agent, counts: list[int]) -> None:
            children = await parent.delegate(counts[0], scopes=["read"]) if counts else []
            self.parents.update({child.spiffe_id: parent.spiffe_id for child in children})
            self.agents.append(parent)
            for child in children:
                await branch(child, counts[1:])

        for agent in await self.supervisor.mint(task, 10, kinds=["x509", "wit", "wag"]):
            self.parents[agent.spiffe_id] = SUPERVISOR
            await branch(agent, [3, 2])

    async def call_tools(self) -> None:
        step("each agent calls the tool server by mutual TLS, and with its WIT-SVID and a proof token")
        started = time.monotonic()
        answers = Counter(await each(self.agents, self.call_both_ways))
        check(answers == {"accepted": 1000}, f"the tool server answered {answers}")
        print(f"2,000 calls accepted in {time.monotonic() - started:.1f} s; the server named each caller correctly")

    async def call_both_ways(self, agent: Agent) -> str:
        answers = [await call(agent, "/whoami") for call in (self.tools.call_with_certificate, self.tools.call_with_proof)]
        if answers == [(200, agent.spiffe_id)] * 2:
            return "accepted"
        return "revoked" if answers == [(403, "revoked")] * 2 else str(answers)

    async def delegate(self) -> None:
        step("a child never has more rights than its parent")
        parent, child, grandchild = self.family(TASKS[0])
        check(await self.tools.call_with_proof(parent, "/publish") == (200, "done"), "the parent cannot publish")
        check(await self.tools.call_with_proof(child, "/search") == (200, "done"), "the child cannot search")
        answer = await self.tools.call_with_proof(child, "/publish")
        check(answer == (403, "needs the scope write"), f"the child's call of /publish: {answer}")
        print(f"the parent may publish; its child may search, but not publish: {answer[1]}")
        print("the child mints a child that may write:", await denied(child.delegate(1, scopes=["write"])))
        print("the grandchild mints a fourth generation:", await denied(grandchild.delegate(1)))

    async def verify_grants(self) -> None:
        step(f"PyJWT knows only the issuer {self.issuer}/swarms/{SWARM} and verifies the WAGs")
        grants = [agent.wag for agent in self.agents]
        altered = grants[0].rpartition(".")[0] + "." + grants[1].rpartition(".")[2]
        *answers, of_altered, of_wit = await self.pyjwt([*grants, altered, self.agents[0].wit])
        for agent, answer in zip(self.agents, answers, strict=True):
            scopes = ["read", "write"] if self.parents[agent.spiffe_id] == SUPERVISOR else ["read"]
            check(answer.split() == ["ok", agent.spiffe_id, *scopes], f"PyJWT answered {answer}")
        check(of_altered.startswith("refused") and of_wit.startswith("refused"), "PyJWT accepted a wrong token")
        print("1,000 accepted, with the right subject and scopes; a wrong signature and a WIT-SVID are refused")

    async def revoke(self) -> None:
        step(f"the supervisor revokes {REVOKED}")
        started = time.time()
        await self.supervisor.revoke(task=REVOKED, reason="demo")
        returned = time.time()
        event = await self.tool_event("revocation")
        check(event["id"] == f"{PREFIX}/{REVOKED}", f"the tool server received {event}")
        print(f"the call returned after {(returned - started) * 1000:.0f} ms")
        print(f"the tool server had the revocation from chancery-agent after {(event['time'] - started) * 1000:.0f} ms")

        for agent, answer in zip(self.agents, await each(self.agents, self.call_both_ways), strict=True):
            check(answer == ("revoked" if task_of(agent) == REVOKED else "accepted"), f"{agent.spiffe_id}: {answer}")
        print("tool server: 100 agents refused on both paths, 900 accepted on both")
        for agent, state in zip(self.agents, await each(self.agents, self.introspect), strict=True):
            expected = (False, None) if task_of(agent) == REVOKED else (True, agent.spiffe_id)
            check((state["active"], state.get("sub")) == expected, f"introspection of {agent.spiffe_id}: {state}")
        print("/introspect: 100 WAGs inactive, 900 active")

        revoked, other = self.family(REVOKED)[0], self.family(TASKS[0])[0]
        print("a revoked agent renews:", await denied(revoked.renew()))
        print("a revoked agent mints a child:", await denied(revoked.delegate(1)))
        before = other.wit
        await other.renew()
        check(other.wit != before and await self.call_both_ways(other) == "accepted", "a renewal failed")
        print("an agent of another task renews, and its new credentials work")
        [answer] = await self.pyjwt([revoked.wag])
        check(answer.startswith("ok"), f"PyJWT answered {answer}")
        left = revoked.expires_at - time.time()
        print(f"PyJWT checks only signatures: it accepts a revoked agent's WAG until it expires in {left:.0f} s")

    async def show_tree(self) -> None:
        step("who created whom; the killed node's agents come from its audit log")
        logs = [flag for node in self.nodes if node not in self.living for flag in ("-auditLog", node["log"])]
        tree = json.loads(await self.chancery("swarm", "tree", SWARM, *logs, "-output", "json"))
        listed = {identity["spiffe_id"]: identity for identity in tree["identities"]}
        for agent in self.agents:
            identity = listed.get(agent.spiffe_id, {})
            check(identity.get("minter") == SUPERVISOR, f"the tree lacks {agent.spiffe_id} or its minter")
            check(identity["revoked"] == (task_of(agent) == REVOKED), f"the tree has {identity}")
            parent = self.parents[agent.spiffe_id]
            check(parent in (SUPERVISOR, agent.spiffe_id.rpartition("/")[0]), f"{agent.spiffe_id} is not below {parent}")
        lines = (await self.chancery("swarm", "tree", SWARM, "-task", REVOKED, "-limit", "2", *logs)).splitlines()
        print(f"$ chancery swarm tree {SWARM} -task {REVOKED} -limit 2 -auditLog chancery.log", *lines, sep="\n")
        print("the whole tree has all 1,000 agents, each below its creator; 100 are marked as revoked")

    async def trace(self) -> None:
        step("from one call in the tool's log to the task, its minter and the signing key")
        issued = [line for node in self.nodes for line in records(Path(node["log"])) if line.get("event") == "swarm_credential"]
        by_credential = {(line["kind"], str(line["credential"])): line for line in issued}
        keys = json.loads(await self.chancery("hsm", "keys", "-output", "json"))
        check(keys["backend"] == "pkcs11", "the keys are not in an HSM")
        by_authority = {(key["authority_kind"], key["authority_id"]): key for key in keys["keys"]}
        calls = [line for line in records(self.folder / "tools.log") if line["event"] == "call"]
        for call in calls:
            line = by_credential.get((call["kind"], call["credential"]), {})
            check(line.get("id") == call["id"], f"no audit event for {call}")
            check(line["minter"] == SUPERVISOR and call["id"].startswith(f"{PREFIX}/{line['task']}/"), f"wrong event {line}")
            check(line["how"] == "renewed" or line["caller"] == self.parents[call["id"]], f"wrong caller in {line}")
            check((line["kind"], line["authority"]) in by_authority, f"no key in the HSM for {line}")

        agent = self.family(REVOKED)[2]
        call = next(call for call in calls if (call["id"], call["kind"]) == (agent.spiffe_id, "wit"))
        line = by_credential["wit", call["credential"]]
        check(line["authority"] == jwt.get_unverified_header(agent.wit)["kid"], "another key signed the WIT-SVID")
        key = by_authority["wit", line["authority"]]
        print(f"tool log   {call['path']} {call['status']}, jti {call['credential']}")
        print(f"audit log  agent     {line['id']}")
        for name in ("caller", "task", "minter", "authority"):
            print(f"           {name:<9} {line[name]}")
        print(f"hsm keys   {key['label']}, ID {key['id']}")
        print(f"all {len(calls):,} calls in the tool's log can be traced like this")

    async def call_for_user(self) -> None:
        step("an agent calls an MCP server on behalf of alice, whose token comes from an OpenID Connect provider")
        await eventually("the MCP server", self.mcp_server_answers)
        [parent] = await self.supervisor.mint("for-a-user", user_token=(self.folder / "alice.token").read_text())
        [child] = await parent.delegate(scopes=["read"])
        async with Client(self.mcp_url, auth=AgentAuth(child, self.mcp_url)) as client:
            [answer] = (await client.call_tool("search", {"text": "tides"})).content
        text = answer.text if isinstance(answer, TextContent) else ""
        check(text == "searched for 'tides' on behalf of alice", f"the MCP server answered {answer}")
        [call] = records(self.folder / "mcp.log")
        check((call["agent"], call["user"]) == (child.spiffe_id, "alice"), f"the MCP server logged {call}")
        print(f"the tool answered: {text}")
        trace = await self.chancery("audit", "trace", "-jti", call["jti"])
        print(f"$ chancery audit trace -jti {call['jti']}", trace.rstrip(), sep="\n")
        for expected in (child.spiffe_id, parent.spiffe_id, "for-a-user", "alice"):
            check(expected in trace.replace(",", " ").replace('"', " ").split(), f"the trace does not name {expected}")

    async def mcp_server_answers(self) -> bool:
        with suppress(aiohttp.ClientConnectionError):
            async with self.session.get(self.mcp_url) as response:
                return response.status == 401
        return False

    def family(self, task: str) -> tuple[Agent, Agent, Agent]:
        """An agent of the task, a child and a grandchild. `start_task` adds them in this order."""
        parent, child, grandchild, *_ = (agent for agent in self.agents if task_of(agent) == task)
        return parent, child, grandchild

    async def introspect(self, agent: Agent) -> Record:
        async with self.session.post(f"{self.issuer}/introspect", data={"token": agent.wag}) as response:
            check(response.status == 200, f"/introspect answered {response.status}")
            return dict(await response.json())

    async def pyjwt(self, tokens: list[str]) -> list[str]:
        program = str(Path(__file__).with_name("wag_verifier.py"))
        output = await run(sys.executable, program, f"{self.issuer}/swarms/{SWARM}", AUDIENCE, stdin="\n".join(tokens))
        return output.splitlines()

    async def chancery(self, *args: str) -> str:
        return await run(f"{os.environ['CHANCERY_BIN_DIR']}/chancery", *args, "-socketPath", self.living[0]["admin_socket"])

    async def leader(self, other_than: str = "") -> str:
        async def find() -> str | None:
            leader = json.loads(await self.chancery("cluster", "status", "-output", "json")).get("leader")
            return leader if leader != other_than else None

        return await eventually("a leader", find)

    async def tool_event(self, name: str) -> Record:
        async def find() -> Record | None:
            return next((line for line in records(self.folder / "tools.log") if line["event"] == name), None)

        return await eventually(f'"{name}" in the log of the tool server', find)


async def balance(port: int) -> asyncio.Server:
    """Stands for the load balancer at the issuer's URL: forwards each connection to the first node that accepts it."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()
        writer.close()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for node in (1, 2, 3):
            try:
                node_reader, node_writer = await asyncio.open_connection("127.0.0.1", port + node)
            except ConnectionRefusedError:
                continue
            with suppress(asyncio.CancelledError):  # at the end of the demo
                await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))
            break
        writer.close()

    return await asyncio.start_server(forward, "127.0.0.1", port)


async def each(agents: Iterable[Agent], action: Callable[[Agent], Awaitable[T]]) -> list[T]:
    """Runs the action for all agents, 16 at a time."""
    slots = asyncio.Semaphore(16)

    async def one(agent: Agent) -> T:
        async with slots:
            return await action(agent)

    return await asyncio.gather(*map(one, agents))


async def eventually(what: str, find: Callable[[], Awaitable[T | None]]) -> T:
    deadline = time.monotonic() + 30
    while not (found := await find()):
        check(time.monotonic() < deadline, f"waited 30 s for {what}")
        await asyncio.sleep(0.05)
    return found


async def denied(call: Awaitable[object]) -> str:
    try:
        await call
    except PermissionDeniedError as error:
        return f"denied ({error.message})"
    raise Failed("a call succeeded that must be denied")


async def run(*command: str, stdin: str = "") -> str:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=pipe)
    output, errors = await process.communicate(stdin.encode())
    check(process.returncode == 0, f"{' '.join(command)}: {errors.decode().strip()}")
    return output.decode()


def records(log: Path) -> list[Record]:
    """The complete lines of a JSON log."""
    return [json.loads(line) for line in log.read_text().split("\n")[:-1] if line.startswith("{")]


def task_of(agent: Agent) -> str:
    return agent.spiffe_id.removeprefix(f"{PREFIX}/").partition("/")[0]


def step(title: str) -> None:
    print(f"\n== {title}", flush=True)


def check(condition: bool, problem: str) -> None:
    if not condition:
        raise Failed(problem)


async def main(folder: str, issuer: str, tools: str, mcp_url: str) -> None:
    balancer = await balance(urlsplit(issuer).port or 443)
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=30)) as session:
        demo = Demo(Path(folder), issuer, tools, mcp_url, session)
        try:
            async with demo.supervisor:
                await demo.run()
        finally:
            balancer.close()


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit("run `make demo-swarm`")
    try:
        asyncio.run(main(*sys.argv[1:]))
    except (Failed, ChanceryError, OSError, aiohttp.ClientError) as failure:
        sys.exit(f"\ndemo-swarm: FAILED: {failure}")
