"""A machine is a folder, a loopback address, its own clocks, and one service."""

import ctypes
import json
import mmap
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

RESTART_SECONDS = 5  # As in the packages' units.


class Failure(Exception):
    """The product did not do what the test expects."""


def require(holds, otherwise):
    if not holds:
        raise Failure(otherwise)


def eventually(what, check, limit=90):
    """Repeats `check` until it neither raises `Failure` nor returns False, and returns its result."""
    deadline = time.monotonic() + limit
    pause = 0.2
    while True:
        try:
            result = check()
            require(result is not False, "timed out")
            return result
        except Failure as failure:
            require(time.monotonic() < deadline, f"waited {limit} s for {what}: {failure}")
        time.sleep(pause)
        pause = min(pause * 1.5, 2)


def run(*command, stdin="", env=None, check=True):
    words = [str(word) for word in command]
    shown = " ".join([Path(words[0]).name, *words[1:3]])
    try:
        done = subprocess.run(words, input=stdin, env=env, capture_output=True, text=True, timeout=150, check=False)
    except subprocess.TimeoutExpired:
        raise Failure(f"`{shown}` hangs") from None
    require(done.returncode == 0 or not check, f"`{shown}`: {' '.join((done.stdout + done.stderr).split())[-500:]}")
    return done.stdout if check else done.stdout + done.stderr


class Hardware(ctypes.Structure):
    """Shared with hardware.c. Times are in seconds."""

    _fields_ = [
        (name, ctypes.c_long)
        for name in ("date_error", "skipped", "booted_at", "login_hangs", "audit_hangs", "sync_seconds", "hanging_calls")
    ]


class Machine:
    PROGRAM = CONFIG = SOCKET = ""

    def __init__(self, site, name):
        self.name = name
        self.address = f"127.0.1.{len(site.machines) + 1}"
        self.dir = site.dir / name
        self.config = self.dir / self.CONFIG
        self.socket = self.dir / self.SOCKET
        self.log = site.logs / f"{name}.log"
        self.program = Path(os.environ["CHANCERY_BIN_DIR"]) / self.PROGRAM
        with open(site.dir / f"{name}.hardware", "w+b") as file:
            file.truncate(ctypes.sizeof(Hardware))
            self.hardware = Hardware.from_buffer(mmap.mmap(file.fileno(), 0))
        self.hardware.skipped = site.skipped
        self.env = {**site.env, "LD_PRELOAD": str(site.library), "MACHINE_HARDWARE": file.name}
        self.service = None
        self.exits = 0
        self.stopping = threading.Event()
        self.stop_signal = signal.SIGKILL
        site.machines.append(self)

    def run(self, *words, **options):
        return run(self.program, *words, env=self.env, **options)

    def call(self, *words, **options):
        return self.run(*words, "-socketPath", self.socket, **options)

    def json(self, *words):
        return json.loads(self.call(*words, "-output", "json"))

    def spawn(self, *words):
        with self.log.open("a") as log:
            return subprocess.Popen([self.program, *words], env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def boot(self):
        """Starts the service, with a boot clock that begins again at 20 s."""
        self.hardware.booted_at = int(time.clock_gettime(time.CLOCK_BOOTTIME)) + self.hardware.skipped - 20
        self.stopping.clear()
        self.service = threading.Thread(target=self._supervise, daemon=True)
        self.service.start()

    def off(self, stop_signal=signal.SIGKILL):
        if self.service:
            self.stop_signal = stop_signal
            self.stopping.set()
            self.service.join(60)
            require(not self.service.is_alive(), f"{self.name} does not stop")
            self.service = None

    def _supervise(self):
        while True:
            process = self.spawn("run", "-config", self.config)
            while process.poll() is None:
                if self.stopping.wait(0.5):
                    process.send_signal(self.stop_signal)
                    process.wait()
            self.exits += 1
            if process.returncode == 0 or self.stopping.wait(RESTART_SECONDS):
                return


class Server(Machine):
    PROGRAM, CONFIG, SOCKET = "chancery", "chancery.toml", "admin.sock"
    prefix = "spiffe://example.org"

    def write(self, *words):
        """For commands that are safe to repeat. On a busy machine, a write can meet an election."""
        return eventually(f"a write at {self.name}", lambda: self.call(*words))

    def status(self):
        return self.json("cluster", "status")

    def conditions(self):
        # A busy test machine causes member_slow.
        return [c for c in self.status()["conditions"] if c["name"] != "member_slow"]

    def reports(self, name, text=""):
        found = self.conditions()
        require(any(c["name"] == name and text in json.dumps(c) for c in found), f"status has {[c['name'] for c in found]}")

    def authorities(self, status):
        return {a["authority_id"] for a in self.status()["authorities"] if a["status"] == status}

    def confirmations(self):
        """The flags with which `rotate -compromised` accepts all members."""
        return [f"-confirmServer={member['id']}" for member in self.status()["members"]]

    def wait_ready(self):
        eventually(f"{self.name} to be ready", lambda: self.call("healthcheck"))


class Host(Machine):
    PROGRAM, CONFIG, SOCKET = "chancery-agent", "agent.toml", "public/api.sock"

    def __init__(self, site, name, server):
        super().__init__(site, name)
        self.server = server
        self.id = f"{server.prefix}/{name}"
        self.data = self.dir / "chancery-agent.data"
        self.identities = []

    def register(self, server=None):
        """Gives the workload a new identity, for which the agent cannot have an SVID yet."""
        server = server or self.server
        identity = f"{self.id}/web-{len(self.identities)}"

        def create():
            said = server.call("entry", "create", "-parentID", self.id, "-spiffeID", identity, "-selector", "unix:uid:0", check=False)
            require(identity in server.call("entry", "show", "-spiffeID", identity), said)

        eventually("a write", create)
        self.identities.append(identity)

    def conditions(self):
        return self.json("healthcheck")["conditions"]

    def stored_svid(self):
        file = self.data / "agent.json"
        return json.loads(file.read_text()).get("chain") if file.exists() else None
