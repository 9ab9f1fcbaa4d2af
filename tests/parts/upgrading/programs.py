"""Runs the programs of a version, and waits for conditions."""

import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
STARTED = time.monotonic()
# Variables such as CHANCERY_CONTEXT could send a command to another cluster.
ENVIRONMENT = {"PATH": os.environ.get("PATH", os.defpath), "NO_COLOR": "1"}


class Failure(Exception):
    """A command or a check has failed."""


@dataclass(frozen=True)
class Version:
    name: str
    folder: Path

    @property
    def server(self) -> Path:
        return self.folder / "chancery"

    @property
    def agent(self) -> Path:
        return self.folder / "chancery-agent"


class Daemon:
    """A server or an agent. It keeps its folder and its configuration when its version changes."""

    def __init__(self, name: str, home: Path, version: Version) -> None:
        self.name = name
        self.home = home
        self.version = version
        self.config = home / "config.toml"
        self.log = home / "output.log"
        self.process: subprocess.Popen[bytes] | None = None
        home.mkdir(parents=True)

    def spawn(self, version: Version, command: list[str | Path], environment: dict[str, str]) -> None:
        self.version = version
        with self.log.open("a") as log:
            print(f"== the test starts the {version.name} program", file=log, flush=True)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=ENVIRONMENT | environment)

    def stop(self) -> None:
        process, self.process = self.process, None
        if process is None:
            return
        process.terminate()
        try:
            process.wait(60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise Failure(f"{self.name} did not stop within 60 s of SIGTERM") from None

    def last_line(self) -> str:
        return self.log.read_text(errors="replace").splitlines()[-1]

    def check_running(self) -> None:
        if self.process and self.process.poll() is not None:
            raise Failure(f"{self.name} ({self.version.name}) exited with {self.process.returncode}: {self.last_line()}")


def say(text: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {text}", flush=True)


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def run(*command: str | Path, environment: dict[str, str] | None = None) -> str:
    """Returns the standard output of a command that succeeds."""
    name = " ".join(map(str, command[:4]))
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=90, env=ENVIRONMENT | (environment or {}), check=False
        )
    except subprocess.TimeoutExpired:
        raise Failure(f"`{name}` did not end within 90 s") from None
    require(done.returncode == 0, f"`{name}` exited with {done.returncode}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def error_of(action: Callable[[], object]) -> str:
    """Returns the message with which the action fails, or "" if it succeeds."""
    try:
        action()
    except Failure as error:
        return str(error)
    return ""


def until(what: str, probe: Callable[[], T | None], seconds: float = 120) -> T:
    """Repeats the probe until it returns a true value. A probe that fails is repeated too."""
    deadline = time.monotonic() + seconds
    while True:
        cause = ""
        try:
            if result := probe():
                return result
        except Failure as error:
            cause = f": {error}"
        require(time.monotonic() < deadline, f"waited {seconds:.0f} s for {what}{cause}")
        time.sleep(0.5)
