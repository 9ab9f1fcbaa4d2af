"""Records what each process uses, and decides whether that still grows."""

import os
import re
import time
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from statistics import fmean

from upgrading.clusters import Node
from upgrading.programs import Daemon

# The servers remember a deleted entry for an hour, so the state grows during the first period. These are the shares of
# the run at which the periods end: 70, 40 and 40 minutes of 150.
PERIOD_ENDS = (7 / 15, 11 / 15, 1)
# The last period may exceed the second by this much. RocksDB fills and flushes a buffer of 32 MiB, so its memory counts
# apart from the rest, in which it would hide a leak, or look like one.
GROWTH_MAX = {"memory, MB": 4, "RocksDB, MB": 34, "descriptors": 10, "disk, MB": 10}
# Logs and buffers fill and are emptied again, so their peaks are compared. The other memory has brief peaks of 10 MB and
# more, which a sample catches only by chance.
SUMMARY = {"memory, MB": fmean, "RocksDB, MB": max, "descriptors": max, "disk, MB": max}


class Usage:
    def __init__(self, daemons: list[Daemon], file: Path) -> None:
        self.daemons = daemons
        self.file = file
        self.samples: dict[tuple[str, str], list[float]] = defaultdict(list)
        file.write_text("time,process,memory,rocksdb,descriptors,disk\n")

    def sample(self) -> None:
        for daemon in self.daemons:
            daemon.check_running()
            process = Path(f"/proc/{daemon.process.pid}")
            # Without the pages of the program, which the kernel loads and drops as it likes.
            memory = int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1]) * 1024
            store = write_buffers(process) if isinstance(daemon, Node) else 0
            values = [(memory - store) / 1e6, store / 1e6, len(os.listdir(process / "fd")), size_of(daemon.home / "data") / 1e6]
            for resource, value in zip(GROWTH_MAX, values, strict=True):
                self.samples[daemon.name, resource].append(value)
            with self.file.open("a") as file:
                print(int(time.time()), daemon.name, *values, sep=",", file=file)

    def report(self) -> list[str]:
        """Prints the mean or peak of each period. Returns what still grows."""
        growing = []
        for (name, resource), values in self.samples.items():
            ends = [round(len(values) * share) for share in PERIOD_ENDS]
            levels = [SUMMARY[resource](values[start:end]) for start, end in pairwise([0, *ends])]
            print(f"{name:20} {resource:12}", *(f"{level:8.1f}" for level in levels))
            if (growth := levels[2] - levels[1]) > GROWTH_MAX[resource]:
                growing.append(f"{name} still grows: {resource} by {growth:.1f} in the last period")
        return growing


def write_buffers(process: Path) -> int:
    """Resident bytes of RocksDB's write buffers, with the threads' stacks. Its own figures count a buffer as full from the start.

    glibc maps each large block by itself, and the kernel accounts for those (the flag `ac`). jemalloc, which has the
    memory of the Rust code, and glibc's arenas map without that.
    """
    size = 0
    for mapping in re.findall(r"^\S+ rw-p \S+ 00:00 0 *\n.*?^VmFlags:[^\n]*", (process / "smaps").read_text(), re.MULTILINE | re.DOTALL):
        if "ac" in mapping.rpartition("VmFlags:")[2].split():
            size += int(re.search(r"^Anonymous: +(\d+)", mapping, re.MULTILINE)[1]) * 1024
    return size


def size_of(folder: Path) -> int:
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            # The process deletes files meanwhile.
            with suppress(FileNotFoundError):
                size += Path(parent, name).stat().st_size
    return size
