"""Runs the examples that use an agent through renewals and a restart of that agent, in processes with several identities."""

import asyncio
import os
import signal
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import httpx2
import pytest
from harness import EXAMPLES, ROOT, dev_cluster, eventually, example, free_port, go, pid_of, run, shows, started, wait_for_port
from mcp import Client

from chancery_sdk import Minter, X509Source
from chancery_sdk.mcp import AgentAuth

pytestmark = pytest.mark.anyio
ID = "spiffe://example.org"
TTL = 20
AUDIENCE = "https://partner.example"


class Scene:
    """Programs that run until the test ends. Each writes to a file."""

    def __init__(self, stack, folder):
        self._stack, self._folder = stack, folder
        self.logs = {}

    def start(self, name, *command, ports=()):
        self.logs[name] = self._folder / f"{name}.log"
        log = self._stack.enter_context(self.logs[name].open("a"))
        process = self._stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        self._stack.callback(process.kill)
        for port in ports:
            wait_for_port(process, port, seconds=90)
        return process

    async def prints_again(self, name, *texts):
        start = len(self.logs[name].read_text())
        await eventually(f"{texts} from {name}", lambda: all(text in self.logs[name].read_text()[start:] for text in texts))


async def answers(http, url, expected):
    """Waits, because each program reconnects to the agent at its own pace."""

    async def has_answer():
        try:
            return (await http.get(url)).text.strip() == expected
        except httpx2.TransportError:
            return False

    await eventually(f"{expected!r} from {url}", has_answer)


@pytest.fixture
def cluster(monkeypatch):
    with dev_cluster(nodes=1) as cluster:
        for name, value in cluster.env.items():
            monkeypatch.setenv(name, value)
        yield cluster


@pytest.fixture
def scene(tmp_path):
    with ExitStack() as stack:
        scene = Scene(stack, tmp_path)
        yield scene
        for name, log in scene.logs.items():
            print(f"--- {name}", *log.read_text().splitlines()[-15:], sep="\n")


async def test_examples_with_several_identities_outlast_renewals_and_a_restart(cluster, scene, tmp_path):
    built = {name: str(tmp_path / name) for name in ("service", "go", "departments")}
    for name, program in built.items():
        run(go(), "build", "-C", str(ROOT / "examples" / name), "-mod=readonly", "-buildvcs=false", "-o", program, ".", timeout=300)
    # The first identity of each process is then not the minter of the swarm `hello`.
    [own] = cluster.cli("entry", "show", "-spiffeID", f"{ID}/me").split("Entry ID")[1:]
    cluster.cli("entry", "delete", "-entryID", own.split()[1])
    for name in ("web", "me", "orders", "shop", "tools"):
        ttls = ("-x509SVIDTTL", f"{TTL}s", "-jwtSVIDTTL", f"{TTL}s")
        selector = ("-parentID", f"{ID}/spire/agent/x509pop/dev", "-selector", f"unix:uid:{os.geteuid()}")
        cluster.cli("entry", "create", "-spiffeID", f"{ID}/{name}", *selector, *ttls, "-waitAgents", "25s")
    hello, mcp, tools, wit_go, wit_python, *others = (free_port() for _ in range(11))
    url, origin = f"http://127.0.0.1:{mcp}/mcp", f"https://127.0.0.1:{tools}"
    resources = [word for each in (f"http://127.0.0.1:{hello}/mcp", url, origin) for word in ("-resource", each)]
    cluster.cli("swarm", "update", "hello", *resources, "-ttl", f"{TTL}s", "-audience", AUDIENCE)
    (tmp_path / "hello.py").write_text((EXAMPLES / "hello.py").read_text().replace("8000", str(hello)))
    (tmp_path / "bundle.json").write_text(cluster.cli("bundle", "show", "-format", "spiffe"))

    scene.start("mcp_server", *example("mcp_server.py"), "--url", url, "--issuer", cluster.issuer("hello"), ports=[mcp])
    scene.start("tool_server", *example("tool_server.py"), "--allow", f"{ID}/swarm/hello", "--listen", f"127.0.0.1:{tools}", ports=[tools])
    scene.start("wit_go", built["go"], "--listen", f"127.0.0.1:{wit_go}", ports=[wit_go])
    keys = ("--keys", str(tmp_path / "bundle.json"))
    scene.start("wit_python", *example("wit_verifier.py"), *keys, "--listen", f"127.0.0.1:{wit_python}", ports=[wit_python])
    addresses = [f"127.0.0.1:{port}" for port in others]
    scene.start("departments", built["departments"], addresses[4], f"{ID}/web={addresses[4]}")
    services = {"go": [built["service"]], "python": example("service.py")}
    flags = {"go": ["--tls", addresses[0], "--tokens", addresses[1]], "python": ["--tls", addresses[2], "--tokens", addresses[3]]}
    ports = {"go": others[:2], "python": others[2:4]}

    def serve(language):
        return scene.start(f"orders_{language}", *services[language], *flags[language], "serve", ports=ports[language])

    servers = {language: serve(language) for language in services}
    for language, other in (("go", "python"), ("python", "go")):
        scene.start(f"shop_{language}", *services[language], *flags[other], "--repeat", "call")
    wag_command = (*example("wag_verifier.py"), f"{cluster.summary['issuer']}/swarms/hello", AUDIENCE)
    wag_env = os.environ | {"SSL_CERT_FILE": cluster.summary["issuer_ca"]}

    with started(*wag_command, stdin=subprocess.PIPE, env=wag_env) as wag_verifier:
        async with Minter("hello") as minter, X509Source(f"{ID}/shop") as shop:
            [agent] = await minter.mint("long", kinds=["wit", "x509", "wag"])
            # Each request makes a new connection with the same context.
            closing = {"headers": {"Connection": "close"}, "timeout": 30}
            as_agent = httpx2.AsyncClient(verify=agent.client_context(f"{ID}/tools"), **closing)
            as_shop = httpx2.AsyncClient(verify=shop.client_context(f"{ID}/orders"), **closing)
            async with as_agent, as_shop, Client(url, auth=AgentAuth(agent, url, retry_seconds=120)) as client:

                async def check_servers():
                    assert not (await client.call_tool("search", {"text": "x"})).is_error
                    await answers(as_agent, f"{origin}/whoami", agent.spiffe_id)
                    for address in (addresses[0], addresses[2]):
                        await answers(as_shop, f"https://{address}", "no orders")
                    for port in (wit_go, wit_python):
                        target = f"http://127.0.0.1:{port}/"
                        assert (await as_agent.get(target, headers=agent.headers(target))).text.strip() == agent.spiffe_id
                    print(agent.wag, file=wag_verifier.stdin, flush=True)
                    assert (await asyncio.to_thread(wag_verifier.stdout.readline)).startswith("ok ")

                await check_servers()
                first_expiry, pid = time.time() + TTL, pid_of(cluster.summary["agent"])
                os.kill(pid, signal.SIGTERM)
                await eventually("the end of the agent", lambda: not Path(f"/proc/{pid}").exists())
                # The call begins while there is no agent, and ends after its restart.
                calling = asyncio.create_task(client.call_tool("search", {"text": "x"}))
                await asyncio.wait([calling], timeout=5)
                assert not calling.done()
                os.kill(cluster.summary["pid"], signal.SIGUSR1)
                assert not (await calling).is_error
                await eventually("the expiry of the first SVIDs", lambda: time.time() > first_expiry)
                await check_servers()

    # Only new connections show which SVID a client has.
    for language, server in servers.items():
        server.kill()
        server.wait()
        serve(language)
    for language in services:
        await scene.prints_again(f"shop_{language}", "mutual TLS: 200", "token: 200")
    await scene.prints_again("departments", f"ok {ID}/web")
    assert shows(run(example("hello.py")[0], str(tmp_path / "hello.py")), "Hello, alice!")
    assert "searched" in run(*example("mcp_client.py"), "--url", url, "--swarm", "hello", "--task", "t", "search", "x")
    supervisor = run(*example("supervisor.py"), "--swarm", "hello", "--task", "t", "--id", f"{ID}/me", "--tools", origin)
    assert supervisor.count("200") == 4, supervisor
