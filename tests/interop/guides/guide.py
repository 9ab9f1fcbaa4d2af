"""Runs the code blocks of a page of the manual, and the servers that they need."""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[3]
T = TypeVar("T")


def read_page(address: str) -> str:
    """The text of a page, or with `PAGE#ANCHOR` that of one section and its subsections."""
    page, _, anchor = address.partition("#")
    text = (ROOT / page).read_text()
    if not anchor:
        return text
    for heading in re.finditer(r"^(##+) (.*)\n", text, re.MULTILINE):
        if re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-") == anchor:
            return re.split(rf"^#{{2,{len(heading[1])}}} ", text[heading.end() :], flags=re.MULTILINE)[0]
    raise LookupError(f"{page} has no heading #{anchor}")


class Page:
    """The code blocks of a page or a section, with its example hosts and paths replaced."""

    def __init__(self, path: str, replacements: dict[str, str]) -> None:
        self.path = path
        text = read_page(path)
        for old, new in replacements.items():
            text = changed(text, old, new)
        self.blocks: list[str] = re.findall(r"^```\w*\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
        self.unused = set(self.blocks)

    def block(self, start: str) -> str:
        """The only block that begins with `start`."""
        found = [block for block in self.blocks if block.startswith(start)]
        assert len(found) == 1, f"{self.path} has {len(found)} blocks that begin with {start!r}; this test needs one"
        self.unused.discard(found[0])
        return found[0]

    def finish(self) -> None:
        assert not self.unused, f"no test runs these blocks of {self.path}:\n" + "\n".join(self.unused)


class Shell:
    """Runs scripts in one folder. `wrapper` is a command that each shell runs in."""

    def __init__(self, folder: Path, servers: ExitStack, env: dict[str, str], wrapper: Sequence[str] = ()) -> None:
        self.folder, self.servers, self.env, self.wrapper = folder, servers, env, wrapper

    def having(self, wrapper: Sequence[str] = (), **variables: str) -> "Shell":
        return Shell(self.folder, self.servers, self.env | variables, wrapper or self.wrapper)

    def run(self, script: str) -> str:
        """Returns the standard output of a script that must succeed."""
        result = self._result(script)
        assert result.returncode == 0, f"this script failed:\n{script}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def fails(self, script: str, reason: str) -> None:
        result = self._result(script)
        output = result.stdout + result.stderr
        assert result.returncode != 0 and reason in output, f"this script should fail with {reason!r}:\n{script}\n{output}"

    def start(self, name: str, script: str) -> "Server":
        """Starts a server, which ends with the test."""
        log = self.folder / f"{name}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                self._command(script),
                cwd=self.folder,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        server = Server(process, log)
        self.servers.callback(server.stop)
        return server

    def _command(self, script: str) -> list[str]:
        return [*self.wrapper, "bash", "-euo", "pipefail", "-c", script]

    def _result(self, script: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._command(script), cwd=self.folder, env=self.env, input="", capture_output=True, text=True, timeout=300, check=False
        )


class Server:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self.log = process, log

    def logs(self, pattern: str, limit: float = 60) -> None:
        """Waits for a line of the log."""

        def check() -> None:
            if self.process.poll() is not None:
                raise RuntimeError(f"{self.log.stem} ended with status {self.process.returncode}")
            assert re.search(pattern, self.log.read_text()), f"{self.log.name} has no line with {pattern!r}"

        eventually(check, limit)

    def stop(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


@contextmanager
def workspace() -> Iterator[Shell]:
    """A shell in a new folder, with this project's programs. After a failure it prints the end of each server's log."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    programs = Path(os.environ.get("CHANCERY_BIN_DIR") or script_output("bin-dir")).resolve()
    with tempfile.TemporaryDirectory(prefix="chancery-guide.") as name, ExitStack() as servers:
        folder = Path(name)
        try:
            yield Shell(folder, servers, {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": name, "TMPDIR": name})
        except Exception:
            for log in sorted(folder.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise


def script_output(name: str, *arguments: str) -> str:
    """Runs a program of the folder `scripts`."""
    return subprocess.check_output([ROOT / "scripts" / name, *arguments], text=True).strip()


def changed(text: str, old: str, new: str) -> str:
    assert old in text, f"the test replaces {old!r}, which is missing in:\n{text}"
    return text.replace(old, new)


def eventually(check: Callable[[], T], limit: float = 60) -> T:
    """Repeats `check` until its assertions hold, for at most `limit` seconds."""
    end = time.monotonic() + limit
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > end:
                raise
        time.sleep(0.2)


def free_port() -> int:
    """The port stays bound without listening, so the kernel gives it to nobody else. A server with SO_REUSEADDR can use it."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    port: int = reservation.getsockname()[1]
    reservation.detach()
    return port


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]
