#!/usr/bin/env python3
"""Prepares and watches `hold.py`, whose SPIFFE libraries and Envoy must not notice what happens to their agent.

    streams.py prepare FOLDER ID    writes the program FOLDER/hold, and prints the folders that it needs in a container
    streams.py rounds FOLDER        waits for three more rounds of handshakes
    streams.py renewal FOLDER       waits until each has another SVID than in the round that `rounds` saw last

ID is the first identity of the programs. The two waits fail if any round has failed.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
WORKLOADS = ROOT / "tests/interop/workloads"


def output(*words: str | Path) -> str:
    return subprocess.check_output(words, text=True).strip()


def prepare(folder: Path, first: str) -> list[Path]:
    """Returns the folders that `folder/hold` reads. It also writes to `folder`."""
    folder.mkdir()
    subprocess.run(["go", "build", "-buildvcs=false", "-o", folder / "go", "."], cwd=WORKLOADS / "go", env=os.environ | {"CGO_ENABLED": "0"}, check=True)
    installed = dict(line.split(" ", 1) for line in output(ROOT / "scripts/workloads").splitlines())
    python, java = installed["python"], Path(str(shutil.which("java"))).resolve()
    envoy = Path(output(ROOT / "scripts/wheel-program", "envoy"))
    workloads = {
        "go": [folder / "go"],
        "python": [python, "-B", WORKLOADS / "python/workload.py"],
        "java": [java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{installed['java']}:{installed['java']}/*", "Workload"],
    }
    (folder / "settings").write_text(json.dumps({"first": first, "workloads": workloads, "envoy": envoy}, default=str))
    words = shlex.join(map(str, [python, "-B", HERE / "hold.py", folder / "settings"]))
    (folder / "hold").write_text(f"#!/bin/sh\ncd {shlex.quote(str(folder))}\n{words} >>log 2>>errors\necho failed to run >>log\n")
    (folder / "hold").chmod(0o755)
    for name in ("log", "errors"):
        (folder / name).touch()
    python_base = Path(output(python, "-c", "import sys; print(sys.base_prefix)"))
    programs = [java.parents[1], python_base, Path(installed["java"]).parent, envoy.parent]
    folders = {*programs, WORKLOADS, HERE, *map(Path, ["/usr", "/lib", "/lib64"])}
    return sorted(path for path in folders if path.exists() and folders.isdisjoint(path.parents))


def read(folder: Path) -> list[list[str]]:
    """The serial numbers of each round."""
    lines = (folder / "log").read_text().split("\n")[:-1]
    failed = [line for line in lines if not line.startswith("ok ")]
    assert not failed, f"{len(failed)} rounds failed: {failed[0]}\n{errors(folder)}"
    return [line.split()[1:] for line in lines]


def errors(folder: Path) -> str:
    return (folder / "errors").read_text()[-3000:]


def wait(folder: Path, what: str, is_reached: Callable[[list[list[str]]], bool]) -> list[list[str]]:
    deadline = time.monotonic() + 180
    while not is_reached(found := read(folder)):
        assert time.monotonic() < deadline, f"no {what}; the last round had {found[-1:]}\n{errors(folder)}"
        time.sleep(0.2)
    return found


def rounds(folder: Path) -> int:
    """Returns the number of all rounds so far."""
    before = len(read(folder))
    found = wait(folder, "handshakes", lambda found: len(found) >= before + 3)
    (folder / "seen").write_text(" ".join(found[-1]))
    return len(found)


def renewal(folder: Path) -> None:
    seen = set((folder / "seen").read_text().split())
    wait(folder, "new SVIDs", lambda found: seen.isdisjoint(found[-1]))


def main() -> None:
    match sys.argv[1:]:
        case ["prepare", folder, first]:
            print(*prepare(Path(folder), first), sep="\n")
        case ["rounds", folder]:
            print(f"   {rounds(Path(folder))} rounds, none failed")
        case ["renewal", folder]:
            renewal(Path(folder))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
