"""Starts clusters, the identity provider and the example programs, and waits for conditions."""

import asyncio
import functools
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
EXAMPLES = ROOT / "examples/python"
PROVIDER = str(ROOT / "cli/commands/tests/provider/run")
USER_AUDIENCE = "https://agents.example.org"
LIMIT_SECONDS = 30
_swarm_numbers = itertools.count()


class Cluster:
    """A running `chancery dev -swarms`."""

    def __init__(self, summary: dict[str, Any]) -> None:
        self.summary = summary
        self.env: dict[str, str] = summary["env"]

    def cli(self, *args: str) -> str:
        return run("chancery", *args, env=os.environ | self.env)

    def create_swarm(self, *flags: str) -> str:
        name = f"s{next(_swarm_numbers)}"
        self.cli("swarm", "create", name, "-minter", self.summary["spiffe_id"], "-lifetime", "1h", "-depth", "3", *flags)
        return name

    def issuer(self, swarm: str) -> str:
        return f"{self.summary['issuer']}/oauth/{swarm}"


@contextmanager
def dev_cluster(nodes: int) -> Iterator[Cluster]:
    with started("chancery", "dev", "-swarms", "-nodes", str(nodes), "-keys", "disk", "-restartAfter", "0s", "-output", "json") as dev:
        yield Cluster(json.loads(dev.stdout.readline()))


@contextmanager
def started(*command: str, **options: Any) -> Iterator[Any]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(LIMIT_SECONDS)
            finally:
                process.kill()


@contextmanager
def example_server(program: str, port: int, *args: str, **options: Any) -> Iterator[Any]:
    with started(*example(program), *args, **options) as process:
        wait_for_port(process, port)
        yield process


def wait_for_port(process: Any, port: int, seconds: float = LIMIT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not _accepts(port):
        assert process.poll() is None and time.monotonic() < deadline, f"{process.args} did not start"
        time.sleep(0.05)


@functools.cache
def go() -> str:
    """The path of Go, after the modules of the examples were fetched."""
    modules = (f"examples/{name}" for name in ("departments", "go", "service"))
    return str(shutil.which(run(str(ROOT / "scripts/go"), *modules, timeout=600).strip()))


def example(program: str) -> list[str]:
    return [sys.executable, str(EXAMPLES / program)]


def run(*command: str, **options: Any) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False, **({"timeout": LIMIT_SECONDS} | options))
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def user_token(provider: str, user: str, scope: str) -> str:
    return run(PROVIDER, "token", provider, user, scope).strip()


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.MULTILINE | re.DOTALL)


def shows(output: str, text: str) -> bool:
    """Whether the output contains a page's text. An abbreviated segment of an ID stands for any segment."""
    return bool(re.search(re.sub(r"\w+…", r"\\w+", re.escape(text)), output))


def free_port() -> int:
    """The port stays bound without listening, so the kernel gives it to nobody else. A server with SO_REUSEADDR can use it."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    port: int = reservation.getsockname()[1]
    reservation.detach()
    return port


def pid_of(process: dict[str, str]) -> int:
    return int(Path(process["pid_file"]).read_text())


async def eventually(what: str, condition: Callable[[], Any]) -> None:
    """Waits until the condition, which may be asynchronous, is true."""
    deadline = time.monotonic() + LIMIT_SECONDS
    while not (await result if asyncio.iscoroutine(result := condition()) else result):
        assert time.monotonic() < deadline, f"waited {LIMIT_SECONDS} s for {what}"
        await asyncio.sleep(0.01)


def _accepts(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
