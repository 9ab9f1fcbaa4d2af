"""What administrators do. Each operation follows the manual."""

import functools
import json
import re
import shutil
import time

from world import SOFTHSM, TD, Cluster, Failed, brief, certificates, eventually, must


class Operations:
    def persist(self, step, *arguments):
        """An administrator repeats a failed command once the faults are over."""
        step = functools.partial(step, *arguments)
        try:
            return step()
        except (Failed, OSError) as failure:
            self.world.note(f"  failed, will be repeated: {brief(failure, 200)}")
        self.healed.wait()
        return eventually(step, 75, 5)

    def rotation(self, cluster, *flags):
        """Continues with the command that `rotate` has printed, or begins again if a restore has made that invalid."""
        resume = []

        def step():
            try:
                server = cluster.any()
                members = server.read("cluster", "status")["members"] if "-compromised" in flags else []
                server.call("rotate", *flags, *resume, *(word for member in members for word in ("-confirmServer", member["id"])))
            except Failed as failure:
                said = getattr(failure, "output", "")
                resume[:] = [] if "is not the ID of" in said else re.findall(r"(-resume) (\S+)", said)[0] if "-resume " in said else resume
                raise

        self.persist(step)

    def op_rotate(self, rng):
        self.rotation(rng.choice([cluster for cluster in self.world.clusters if self.resting not in cluster.servers]), "-wait", "45s", *(["-force"] if rng.random() < 0.2 else []))

    def op_compromised(self, rng):
        roots, keys = self.persist(lambda: certificates(self.root.any().call("bundle", "show", quiet=True))), set(self.root_keys)
        self.rotation(self.root, "-compromised", "-force", "-wait", "45s")
        self.revoked_roots |= set(roots)
        self.revoked_keys |= keys

    def op_replace(self, rng):
        lost = rng.choice(self.root.servers)
        node = self.persist(lambda: self.root.node_id(lost))
        self.root.servers.remove(lost)
        lost.new_disk()
        new = lost if rng.random() < 0.5 else self.world.machine("s")
        # The leader may not have noticed the loss yet.
        invitation = self.persist(lambda: self.root.any().call("invite", "server", "-replaces", node, "-force"))
        self.persist(self.root.join, new, invitation)

    def remove(self, servers, *flags):
        def step():
            nodes = [node for node in map(self.root.node_id, servers) if node]
            if nodes:
                self.root.any().call("cluster", "remove", *flags, *nodes)

        for server in servers:
            self.root.servers.remove(server)
        self.persist(step)
        for server in servers:
            server.stop()

    def op_rejoin(self, rng):
        server = rng.choice(self.root.servers)
        self.remove([server], "-allowEven")
        self.persist(server.run, "cluster", "rejoin", "-config", server.config, "-yes")
        invitation = self.persist(lambda: self.root.any().call("invite", "server"))
        self.persist(self.root.join, server, invitation)

    def op_five(self, rng):
        invitation = self.persist(lambda: self.root.any().call("invite", "server", "-count", 2))
        for new in (self.world.machine("s"), self.world.machine("s")):
            self.persist(self.root.join, new, invitation)
        self.persist(lambda: eventually(lambda: self.has_voters(self.root), 20))
        self.remove(rng.sample(self.root.servers, 2))

    def op_hsm(self, rng):
        if self.has_hsm:
            return self.op_rotate(rng)
        pin, uri, self.has_hsm = self.world.dir / "pin", f"pkcs11:token=ca?module-path={SOFTHSM}", True
        pin.write_text("123456")
        must("softhsm2-util", "--init-token", "--free", "--label", "ca", "--pin", "123456", "--so-pin", "654321")
        for server in list(self.root.servers):
            text = server.config.read_text().replace('backend = "disk"', 'backend = "pkcs11"') + f'\n[keys.pkcs11]\nuri = "{uri}"\npin_file = "{pin}"\n'
            self.persist(edit, server, text)
            self.persist(server.run, "hsm", "check", "-config", server.config)
            server.stop()
            server.start()
            self.persist(server.wait_ready)
        roots = self.persist(lambda: certificates(self.root.any().call("bundle", "show", quiet=True)))
        self.persist(lambda: self.root.any().call("localauthority", "migrate", "shared", "-wait", "60"))
        self.root.flags = ["-hsm", uri, "-pinFile", pin]
        self.rotation(self.root, "-revokeFileKeys", "-force", "-wait", "30s")
        self.revoked_roots |= set(roots)

    def op_restore(self, rng):
        """Goes back to a backup, or recovers from one survivor."""
        first, *others = rng.sample(self.root.servers, len(self.root.servers))
        backup, recovers = self.world.dir / f"{self.round}.backup", rng.random() < 0.4
        if not recovers:
            self.persist(lambda: self.root.any().call("backup", "save", "-file", backup))
            # A real backup is hours old, and lacks the hosts' present keys.
            for _ in range(2 if self.is_alone else 0):
                self.world.skip(2000)
                time.sleep(5)
        for server in self.root.servers:
            server.stop()
        for server in others if recovers else self.root.servers:
            self.persist(server.run, "cluster", "rejoin", "-config", server.config, "-yes")
        command = ["cluster", "recover", "-yes"] if recovers else ["backup", "restore", "-file", backup, "-acceptIncompleteLog"]
        self.world.note(f"  {' '.join(command[:2])} on {first}")
        self.persist(lambda: first.run(*command, "-config", first.config))
        first.start()
        self.persist(lambda: first.wait_ready(40))
        invitation = self.persist(lambda: first.call("invite", "server", "-count", len(others)))
        for server in others:
            self.persist(self.root.join, server, invitation)
        self.persist(lambda: self.root.any().call("agent", "allow-returns"))

    def op_enrol(self, rng):
        if len(self.world.clusters) > 2:
            return self.op_host(rng)
        cluster, server = Cluster(self.world, f"team{self.round}"), self.world.machine("d")
        invitation = self.persist(lambda: self.root.any().call("invite", "department", cluster.department, "-sharedTrustDomain"))
        self.persist(lambda: cluster.join(server, invitation))
        self.world.clusters.append(cluster)
        self.add_host(cluster)

    def add_host(self, cluster):
        host = self.world.machine("h")
        invitation = self.persist(lambda: cluster.any().call("invite", "host", f"{cluster.prefix}/{host}"))
        self.persist(lambda: cluster.join_host(host, invitation))

    def op_host(self, rng):
        if len(self.world.hosts()) < 6:
            self.add_host(rng.choice(self.world.clusters))

    def op_lock(self, rng):
        host = rng.choice([host for cluster in self.world.clusters for host in cluster.hosts[1:]])
        name = f"{host.cluster.prefix}/{host}".removeprefix(TD + "/")
        if host in self.locked:
            self.persist(lambda: unlock(host.cluster, "-host", name))
        else:
            self.persist(lambda: host.cluster.any().call("lock", "-host", name, "-reason", "test"))
        self.locked ^= {host}

    def op_lock_id(self, rng):
        identity = rng.choice(self.world.hosts()).id
        if identity in self.locked_ids:
            self.persist(lambda: unlock(self.root, "-spiffeID", identity))
        else:
            self.persist(lambda: self.root.any().call("lock", "-spiffeID", identity, "-reason", "test"))
        self.locked_ids ^= {identity}

    def op_rekey(self, rng):
        host = rng.choice(self.world.hosts())
        try:
            token, chain = self.world.jwt(host, host.id)[0], self.world.x509(host)[0][host.id]
        except (Failed, KeyError):
            return
        self.persist(lambda: self.root.any().call("rekey", "-spiffeID", host.id))
        self.rekeyed_tokens.append((token, chain))

    def op_apply(self, rng):
        """Several steps. The first host's entry is created in the first step, and the previous one is deleted in the last."""
        version, host, file = self.round, self.root.hosts[0], self.world.dir / f"set{self.round}.json"
        file.write_text(json.dumps({"set": "large", "entries": [entry(f"applied-{version}", host)] + [entry(f"a{version}-{n}", f"far-{n}") for n in range(rng.choice([1500, 4500]))]}))
        self.persist(lambda: self.root.any().call("apply", file, "-prune", "-yes"))
        self.set_version = version
        self.persist(lambda: self.root.any().call("plan", file, "-prune", quiet=True))


def entry(name, parent):
    return {"name": name, "spiffe_id": f"/{name}", "parent_id": f"/{parent}", "selectors": ["unix:uid:0"]}


def unlock(cluster, *target):
    try:
        cluster.any().call("unlock", *target)
    except Failed as failure:
        if "not locked" not in str(failure) and "no lock" not in str(failure):
            raise


def edit(server, text):
    with server.power:
        new = server.config.with_suffix(".edited")
        new.write_text(text)
        shutil.copymode(server.config, new)
        must("sync", new)
        new.rename(server.config)
        must("sync", server.dir)
