"""Runs programs for the tests, and waits for them."""

import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[3]
# Seconds. Only a test that fails waits this long.
LIMIT = 60

T = TypeVar("T")
Command = Sequence[str | Path]


def run(command: Command, env: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=LIMIT, check=False)


def output(command: Command, env: Mapping[str, str]) -> str:
    """Returns the standard output of a command that must succeed."""
    result = run(command, env)
    assert result.returncode == 0, f"{command} failed: {result.stderr}"
    return result.stdout.strip()


@contextmanager
def serving(command: Command, env: Mapping[str, str], log: Path, is_ready: Callable[[str], object]) -> Iterator[str]:
    """Runs a server. Yields its standard output so far, when `is_ready` accepts that."""
    printed = log.with_suffix(".out")
    with printed.open("w") as stdout, log.open("w") as stderr:
        process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)
    try:
        eventually(f"the start of {command}; see {log}", lambda: process.poll() is not None or is_ready(printed.read_text()))
        assert process.poll() is None, f"{command} has ended: {log.read_text()}"
        yield printed.read_text()
    finally:
        process.terminate()
        try:
            process.wait(LIMIT)
        finally:
            process.kill()


def eventually(what: str, attempt: Callable[[], T | None]) -> T:
    """Repeats the attempt until its result is true."""
    deadline = time.monotonic() + LIMIT
    while not (result := attempt()):
        assert time.monotonic() < deadline, f"waited {LIMIT} s for {what}"
        time.sleep(0.1)
    return result


def has_line(printed: str) -> bool:
    return "\n" in printed


def free_port() -> int:
    """The port stays bound without listening, so the kernel gives it to nobody else. A server with SO_REUSEADDR can use it."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    port: int = reservation.getsockname()[1]
    reservation.detach()
    return port


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
