"""Three servers and their hosts, set up by `init`, `invite` and `join` with the settings that these write."""

import os
import time
from pathlib import Path

import workload
from machine import Host, Server, eventually, require, run


class Installation:
    def __init__(self, logs, keys):
        self.logs = logs
        self.keys = keys
        self.dir = logs / "machines"
        self.library = self.dir / "hardware.so"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.dir), "SOFTHSM2_CONF": str(self.dir / "softhsm.conf")}
        self.machines = []
        self.hosts = []
        self.key_flags = []
        self.skipped = 0
        self.verified = 0
        # What status must name after the faults.
        self.refused_hosts = []
        self.stolen_authorities = set()
        mount_disk(self.dir, "8g")
        run("cc", "-std=gnu23", "-shared", "-fPIC", "-o", self.library, Path(__file__).with_name("hardware.c"), "-ldl")
        self.servers = [Server(self, f"server-{n}") for n in (1, 2, 3)]
        self.first = self.servers[0]
        # Workloads have the true time, whatever the date of their host.
        self.observer = Host(self, "observer", self.first)

    def install(self):
        if self.keys != "files":
            self._create_token()
        upstream = self._create_offline_ca() if self.keys == "offline-ca" else []
        first = self.first
        first.run("init", "-trustDomain", "example.org", "-dir", first.dir, "-address", first.address, *self.key_flags, *upstream)
        (first.dir / "chancery.recovery-key").unlink(missing_ok=True)
        first.boot()
        if upstream:
            self._certify()
        first.wait_ready()
        self.join_servers()
        self.add_host()

    def join_servers(self):
        for server in self.servers[1:]:
            self._join(server, self.first.write("invite", "server"), self.key_flags)
        eventually("three voters", lambda: sum(m["role"] in ("leader", "voter") for m in self.first.status()["members"]) == 3)

    def add_department(self):
        server = Server(self, "department")
        server.prefix += "/payments"
        self._join(server, self.first.write("invite", "department", "payments", "-sharedTrustDomain"), [])
        return server

    def invite_host(self, server=None, disk=None):
        host = Host(self, f"host-{len(self.hosts) + 1}", server or self.first)
        if disk:
            mount_disk(host.data, disk)
        host.run("join", "-dir", host.dir, stdin=host.server.write("invite", "host", host.id))
        host.register()
        self.hosts.append(host)
        return host

    def add_host(self, **options):
        host = self.invite_host(**options)
        host.boot()
        self.wait_serving(host)
        return host

    def wait_serving(self, host):
        eventually(f"the SVIDs of {host.name}", lambda: workload.check_x509(self, host))

    def running(self, kind):
        return [machine for machine in self.machines if machine.service and isinstance(machine, kind)]

    def now(self):
        return int(time.time()) + self.skipped

    def skip(self, seconds):
        """Lets time pass: the dates and the boot clocks of all machines advance."""
        self.skipped += seconds
        for machine in self.machines:
            machine.hardware.skipped = self.skipped
        self.note(f"{seconds} s pass")

    def note(self, text):
        """Marks a step of the test in every log, because their dates cannot be compared."""
        for machine in self.machines:
            with machine.log.open("a") as log:
                print(f"=== {time.strftime('%T')} test: {text}", file=log)

    def _join(self, server, invitation, flags):
        server.run("join", "-dir", server.dir, "-address", server.address, *flags, stdin=invitation)
        (server.dir / "chancery.recovery-key").unlink(missing_ok=True)
        server.boot()
        server.wait_ready()

    def _create_token(self):
        modules = [*Path("/usr").glob("lib*/*/libsofthsm2.so")]
        require(modules, "SoftHSM is missing: `make setup` installs it")
        for server in self.servers:
            server.env["MACHINE_SOFTHSM"] = str(modules[0])
        (self.dir / "tokens").mkdir()
        (self.dir / "softhsm.conf").write_text(f"directories.tokendir = {self.dir}/tokens\n")
        (self.dir / "pin").write_text("123456")
        run("softhsm2-util", "--init-token", "--free", "--label", "ca", "--pin", "123456", "--so-pin", "654321", env=self.env)
        self.key_flags = ["-hsm", f"pkcs11:token=ca?module-path={self.library}", "-pinFile", self.dir / "pin"]

    def _create_offline_ca(self):
        run(
            *["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=root", "-days", "3650"],
            *("-addext", "keyUsage=critical,keyCertSign,cRLSign", "-keyout", self.dir / "root.key", "-out", self.dir / "root.pem"),
        )
        config = self.dir / "upstream.toml"
        config.write_text(f'[upstream]\nauthority = "manual"\nmanual.bundle_file_path = "{self.dir}/root.pem"\n')
        return ["-extraConfig", config]

    def _certify(self):
        request = eventually("a signing request", lambda: self.first.call("localauthority", "x509", "request"))
        (self.dir / "extensions").write_text("basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign\n")
        run(
            *("openssl", "x509", "-req", "-days", 730, "-CA", self.dir / "root.pem", "-CAkey", self.dir / "root.key"),
            *("-extfile", self.dir / "extensions", "-out", self.dir / "chain.pem"),
            stdin=request,
        )
        self.first.call("localauthority", "x509", "certify", "-chain", self.dir / "chain.pem")


def mount_disk(folder, size):
    folder.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", folder)
