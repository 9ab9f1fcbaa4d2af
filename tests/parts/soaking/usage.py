"""Records what each process uses, and decides whether that still grows."""

import os
import re
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from statistics import fmean

from upgrading.programs import Daemon

# The last third of a run may exceed the second by this much. In two hours, 4 MB are 0.1 MB a minute.
GROWTH_MAX = {"memory, MB": 4, "descriptors": 10, "disk, MB": 10}
# Logs fill and are emptied again, so their peaks are compared. Memory has brief peaks of 10 MB and more, which a sample
# catches only by chance: they would hide a leak, or look like one.
SUMMARY = {"memory, MB": fmean, "descriptors": max, "disk, MB": max}


class Usage:
    def __init__(self, daemons: list[Daemon], file: Path) -> None:
        self.daemons = daemons
        self.file = file
        self.samples: dict[tuple[str, str], list[float]] = defaultdict(list)
        file.write_text("time,process,memory,descriptors,disk\n")

    def sample(self) -> None:
        for daemon in self.daemons:
            daemon.check_running()
            process = Path(f"/proc/{daemon.process.pid}")
            # Without the pages of the program, which the kernel loads and drops as it likes.
            memory = int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1]) * 1024
            values = [memory / 1e6, len(os.listdir(process / "fd")), size_of(daemon.home / "data") / 1e6]
            for resource, value in zip(GROWTH_MAX, values, strict=True):
                self.samples[daemon.name, resource].append(value)
            with self.file.open("a") as file:
                print(int(time.time()), daemon.name, *values, sep=",", file=file)

    def report(self) -> list[str]:
        """Prints the mean or peak of each third. Returns what still grows."""
        growing = []
        for (name, resource), values in self.samples.items():
            thirds = [values[len(values) * third // 3 : len(values) * (third + 1) // 3] for third in range(3)]
            levels = [SUMMARY[resource](third) for third in thirds]
            print(f"{name:20} {resource:12}", *(f"{level:8.1f}" for level in levels))
            if (growth := levels[2] - levels[1]) > GROWTH_MAX[resource]:
                growing.append(f"{name} still grows: {resource} by {growth:.1f} in the last third")
        return growing


def size_of(folder: Path) -> int:
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            # The process deletes files meanwhile.
            with suppress(FileNotFoundError):
                size += Path(parent, name).stat().st_size
    return size
