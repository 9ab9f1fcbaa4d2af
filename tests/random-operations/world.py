"""Machines with their own address, clock and ext4 disk, and a judge that uses only OpenSSL. Needs root, in new network and mount namespaces.

s1, s2 ... are servers, d1 ... servers of a department, h1 ... hosts. As with the packages' units, a program that fails starts again after 5 s.
"""

import base64
import fcntl
import hashlib
import json
import os
import re
import shutil
import signal
import struct
import subprocess
import tempfile
import threading
import time
from pathlib import Path

TD = "spiffe://example.org"
HOUR, DAY = 3600, 86400
SOFTHSM = "/usr/lib/softhsm/libsofthsm2.so"
EXT4_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
P256_PREFIX = bytes.fromhex("3059301306072a8648ce3d020106082a8648ce3d03010703420004")


class Failed(Exception):
    """A command or a check has failed."""


def sh(*command, **options):
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False, **options)


def must(*command):
    done = sh(*command)
    if done.returncode:
        raise Failed(f"{command[0]}: {done.stderr.strip()}")


def eventually(check, seconds, pause=1):
    end = time.monotonic() + seconds
    while True:
        try:
            return check()
        except Failed:
            if time.monotonic() > end:
                raise
            time.sleep(pause)


def require(fact, otherwise):
    if not fact:
        raise Failed(otherwise)


def fails(step, *arguments, **options):
    try:
        step(*arguments, **options)
    except Failed:
        return True
    return False


def brief(text, size=400):
    return " ".join(str(text).split())[-size:]


class Machine:
    def __init__(self, world, name):
        self.world, self.name = world, name
        self.is_host = name[0] == "h"
        self.ip = f"127.0.{'sdh'.index(name[0]) + 1}.{name[1:]}"
        self.disk, self.image = world.dir / name, world.dir / "images" / name
        self.dir = self.disk / "c"
        self.config = self.dir / ("agent.toml" if self.is_host else "chancery.toml")
        self.program = "chancery-agent" if self.is_host else "chancery"
        self.log = world.logs / f"{name}.log"
        self.service, self.commands, self.enabled, self.power = None, set(), False, threading.RLock()
        self.disk.mkdir()
        self.new_disk()

    def __repr__(self):
        return self.name

    def new_disk(self):
        with self.power:
            if self.image.exists():
                self.stop(signal.SIGKILL)
                self.unmount()
            with open(self.image, "wb") as image:
                image.truncate((64 if self.is_host else 2048) << 20)
            must("mkfs.ext4", "-q", "-m0", "-b4096", "-N4096", "-Jsize=4", "-Eroot_owner=0:0", self.image)
            self.mount()

    def mount(self):
        must("mount", "-o", "loop,noinit_itable", self.image, self.disk)
        self.disk.chmod(0o700)

    def unmount(self):
        for command in list(self.commands):
            command.kill()
        eventually(lambda: must("umount", self.disk), 30, 0.2)

    def environment(self):
        return {**os.environ, "LD_PRELOAD": str(self.world.dir / "hardware.so"), "MACHINE_IP": self.ip}

    def start(self):
        with self.power:
            self.enabled = True
            if self.service and self.service.poll() is None:
                return
            with open(self.log, "a") as log:
                self.service = subprocess.Popen([self.program, "run", "-config", self.config], env=self.environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            threading.Thread(target=self.supervise, args=[self.service], daemon=True).start()

    def supervise(self, service):
        if service.wait():
            time.sleep(5)
            with self.power:
                if self.enabled and self.service is service:
                    self.start()

    def send(self, number):
        if self.service:
            self.service.send_signal(number)

    def stop(self, number=signal.SIGTERM):
        with self.power:
            self.enabled = False
            self.send(number)
            self.send(signal.SIGCONT)
            if self.service:
                try:
                    self.service.wait(30)
                except subprocess.TimeoutExpired:
                    self.world.note(f"{self} has not stopped within 30 s")
                    self.service.kill()

    def cut_power(self):
        """The disk loses all that was not synced. The caller holds `power` until it starts the machine again."""
        for process in [self.service, *self.commands]:
            if process:
                process.send_signal(signal.SIGSTOP)
        folder = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(folder, EXT4_SHUTDOWN, WITHOUT_FLUSH)
        os.close(folder)
        self.stop(signal.SIGKILL)
        self.unmount()
        self.mount()

    def fill_disk(self):
        with self.power, open(self.disk / "filler", "wb") as filler:
            size, step = 0, 1 << 30
            while step >= 4096:
                try:
                    os.posix_fallocate(filler.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2

    def free_disk(self):
        with self.power:
            (self.disk / "filler").unlink(missing_ok=True)

    def run(self, *words, stdin="", limit=200, quiet=False):
        """Runs a command on this machine, and returns its standard output."""
        words = [str(word) for word in words]
        with self.power:
            command = subprocess.Popen([self.program, *words], env=self.environment(), text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            command.is_administrators = not quiet
            self.commands.add(command)
        try:
            out, err = command.communicate(stdin, limit)
        except subprocess.TimeoutExpired:
            command.kill()
            out, err = command.communicate()
            err += f"\n(no end within {limit} s)"
        self.commands.discard(command)
        self.said = out + err
        if not quiet:
            self.world.record(f"{self}$ {self.program} {' '.join(words)} -> {command.returncode}\n{re.sub('chancery-invite-.*', '', out)[-2500:]}{err[-2500:]}")
        if command.returncode:
            failure = Failed(f"{self}: {' '.join(words[:2])}: {brief(err or out) or 'killed'}")
            failure.output = out + err
            raise failure
        return out

    def call(self, *words, **options):
        return self.run(*words, "-socketPath", self.dir / ("public/api.sock" if self.is_host else "admin.sock"), **options)

    def read(self, *words):
        return json.loads(self.call(*words, "-output", "json", quiet=True, limit=30))

    def wait_ready(self, seconds=90):
        eventually(lambda: self.call("healthcheck", quiet=True, limit=20), seconds, 0.5)


class Cluster:
    def __init__(self, world, department=None):
        self.world, self.department, self.servers, self.hosts, self.flags = world, department, [], [], []
        self.prefix = f"{TD}/{department}" if department else TD

    def __repr__(self):
        return self.department or "root"

    def any(self, but=None):
        """A server on which an administrator can work."""

        def find():
            for server in self.world.random.sample(self.servers, len(self.servers)):
                if server is not but and server.enabled and self.status(server):
                    return server
            raise Failed(f"no server of {self} answers")

        return eventually(find, 40)

    @staticmethod
    def status(server):
        try:
            return server.read("cluster", "status")
        except (Failed, ValueError):
            return None

    def node_id(self, server):
        members = self.any().read("cluster", "status")["members"]
        return next((m["id"] for m in members if m["peer"].startswith(server.ip + ":")), None)

    def leader(self):
        for server in list(self.servers):
            status = server.enabled and self.status(server)
            if status and status.get("leader") == status.get("node_id"):
                return server
        return self.servers[0]

    def join(self, server, invitation, wait=True):
        server.run("join", "-dir", server.dir, "-address", server.ip, *self.flags, stdin=invitation)
        (server.dir / "chancery.recovery-key").unlink(missing_ok=True)
        server.start()
        if server not in self.servers:
            self.servers.append(server)
        if wait:
            server.wait_ready()

    def add_servers(self, count):
        invitation = self.any().call("invite", "server", "-count", count)
        for _ in range(count):
            self.join(self.world.machine("d" if self.department else "s"), invitation)

    def add_host(self):
        host = self.world.machine("h")
        self.join_host(host, self.any().call("invite", "host", f"{self.prefix}/{host}"))
        return host

    def join_host(self, host, invitation):
        host.cluster, host.id = self, f"{self.prefix}/web-{host}"
        host.run("join", "-dir", host.dir, stdin=invitation)
        host.start()
        self.create_entry(host, f"web-{host}")
        eventually(lambda: self.world.x509(host), 60)
        self.hosts.append(host)

    def create_entry(self, host, name):
        try:
            self.any().call("entry", "create", "-entryID", name, "-parentID", f"{self.prefix}/{host}", "-spiffeID", f"{self.prefix}/{name}", "-selector", "unix:uid:0", quiet=True)
        except Failed as failure:
            if "similar entry already exists" not in getattr(failure, "output", ""):
                raise


class World:
    def __init__(self, random, logs=None):
        self.random, self.dir, self.began = random, Path(tempfile.mkdtemp()), time.monotonic()
        must("ip", "link", "set", "lo", "up")
        must("mount", "-t", "tmpfs", "-o", "mode=700", "none", self.dir)
        must("mount", "-t", "tmpfs", "none", "/dev/shm")
        self.logs = Path(logs) if logs else self.dir / "logs"
        for folder in (self.logs, self.dir / "images", self.dir / "tokens", self.dir / "judge"):
            folder.mkdir(parents=True, exist_ok=True)
        must("gcc", "-std=gnu23", "-shared", "-fPIC", "-o", self.dir / "hardware.so", Path(__file__).parents[1] / "accidents/hardware.c", "-ldl")
        self.skipped, self.machines, self.verdicts, self.lock = 0, [], {}, threading.Lock()
        (self.dir / "hardware").write_bytes(bytes(4096))
        (self.dir / "softhsm.conf").write_text(f"directories.tokendir = {self.dir}/tokens\n")
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        os.environ.update(PATH=f"{os.environ['CHANCERY_BIN_DIR']}:{os.environ['PATH']}", HOME=str(self.dir), MACHINE_HARDWARE=f"{self.dir}/hardware", SOFTHSM2_CONF=f"{self.dir}/softhsm.conf")
        os.umask(0o077)
        must("ip", "rule", "add", "pref", "100", "lookup", "local")
        must("ip", "rule", "del", "pref", "0")
        self.root = Cluster(self)
        self.clusters = [self.root]

    def close(self):
        for machine in self.machines:
            machine.enabled = False
            for process in [machine.service, *machine.commands]:
                if process:
                    process.kill()
                    process.wait()
        sh("umount", "-Rl", self.dir)
        shutil.rmtree(self.dir, ignore_errors=True)

    def record(self, text):
        with open(self.logs / "transcript", "a") as transcript:
            transcript.write(f"[{time.monotonic() - self.began:6.1f} {time.strftime('%m-%dT%H:%M:%S', time.gmtime(self.now()))}] {text}\n")

    def note(self, text):
        self.record(f"== {text}")
        print(f"[{time.monotonic() - self.began:4.0f}] {text}", flush=True)

    def machine(self, kind):
        with self.lock:
            self.machines.append(Machine(self, f"{kind}{1 + sum(m.name[0] == kind for m in self.machines)}"))
            return self.machines[-1]

    def install(self, servers=3):
        first = self.machine("s")
        first.run("init", "-trustDomain", "example.org", "-dir", first.dir, "-address", first.ip, "-recoveryKeyFile", self.dir / "recovery-key")
        (self.dir / "recovery-key").unlink()
        first.start()
        first.wait_ready()
        self.root.servers.append(first)
        if servers > 1:
            self.root.add_servers(servers - 1)

    def add_department(self, name):
        cluster = Cluster(self, name)
        cluster.join(self.machine("d"), self.root.any().call("invite", "department", name, "-sharedTrustDomain"))
        self.clusters.append(cluster)
        return cluster

    def hosts(self):
        return [host for cluster in self.clusters for host in cluster.hosts]

    def now(self):
        return int(time.time()) + self.skipped

    def skip(self, seconds):
        """So many seconds pass for everybody, by the date and by the boot clock."""
        self.skipped += seconds
        with open(self.dir / "hardware", "r+b") as hardware:
            hardware.write(struct.pack("ll", 0, self.skipped))  # The first fields in hardware.c.

    def split(self, ones, others, rule=10):
        for one in ones:
            for other in others:
                for source, target in ((one, other), (other, one)):
                    must("ip", "rule", "add", "pref", rule, "from", source.ip, "to", target.ip, "unreachable")

    def heal(self, rule=10):
        while sh("ip", "rule", "del", "pref", rule).returncode == 0:
            pass

    # The judge.

    def file(self, content):
        path = self.dir / "judge" / hashlib.sha256(content).hexdigest()
        if not path.exists():
            new = path.with_suffix(f".{threading.get_ident()}")
            new.write_bytes(content)
            new.rename(path)
        return path

    def x509(self, host):
        """The chains that a workload receives, by SPIFFE ID, and the roots."""
        answer = json.loads(host.call("api", "fetch", "x509", "-timeout", "4s", "-output", "json", quiet=True, limit=20))["svids"]
        return {svid["spiffe_id"]: certificates(svid["x509_svid"]) for svid in answer}, certificates(answer[0]["bundle"])

    def jwt(self, host, identity):
        """A new token, and the keys by their IDs."""
        svids, bundles = json.loads(host.call("api", "fetch", "jwt", "-audience", os.urandom(4).hex(), "-spiffeID", identity, "-timeout", "10s", "-output", "json", quiet=True, limit=30))
        return svids["svids"][0]["svid"], {key["kid"]: key for key in json.loads(base64.b64decode(bundles["bundles"][TD]))["keys"]}

    def verify_chain(self, chain, roots, what):
        chain, roots = self.file("".join(chain).encode()), self.file("".join(sorted(roots)).encode())
        key = (chain, roots, self.now() // 60)
        if not self.verdicts.get(key):
            done = sh("openssl", "verify", "-no-CApath", "-no-CAstore", "-attime", self.now(), "-CAfile", roots, "-untrusted", chain, chain)
            require(done.returncode == 0, f"{what}: {brief(''.join(re.findall('lookup: (.*)', done.stdout + done.stderr)[:1]))}")
            self.verdicts[key] = True

    def verify_token(self, token, keys, what):
        header, claims, signature = (decode(part) for part in token.split("."))
        key = keys.get(json.loads(header)["kid"])
        require(key, f"{what}: its key is not in the bundle")
        require(json.loads(claims)["exp"] > self.now(), f"{what}: it has expired")
        numbers = b"".join(der(2, number.to_bytes(number.bit_length() // 8 + 1, "big")) for number in (int.from_bytes(signature[:32], "big"), int.from_bytes(signature[32:], "big")))
        public, signature = self.file(P256_PREFIX + decode(key["x"]) + decode(key["y"])), self.file(der(0x30, numbers))
        if not self.verdicts.get((public, signature)):
            done = sh("openssl", "dgst", "-sha256", "-keyform", "DER", "-verify", public, "-signature", signature, input=token.rsplit(".", 1)[0])
            require(done.returncode == 0, f"{what}: its signature is wrong")
            self.verdicts[public, signature] = True


def der(tag, content):
    return bytes([tag, len(content)]) + content


def decode(text):
    return base64.urlsafe_b64decode(text + "==")


def key_id(token):
    return json.loads(decode(token.split(".")[0]))["kid"]


def certificates(text):
    """Splits certificates in base64 of DER, or in PEM, into a list of PEM."""
    blocks = re.findall("-----BEGIN CERTIFICATE-----(.*?)-----END", text, re.DOTALL) or [text]
    rest, found = b"".join(base64.b64decode(block) for block in blocks), []
    while rest:
        size = 4 + int.from_bytes(rest[2:4], "big")
        found.append(f"-----BEGIN CERTIFICATE-----\n{base64.encodebytes(rest[:size]).decode()}-----END CERTIFICATE-----\n")
        rest = rest[size:]
    return found
