"""What must be true during and after each round."""

import contextlib
import json
import time

from world import TD, Failed, certificates, decode, eventually, fails, key_id, require

SETTLE_SECONDS = 100
# Conditions that say nothing about this test: it has no backup timer and never backs up its HSM, its machine may be busy, and its disks do fill up.
IGNORED = {"member_slow", "disk_slow", "full_backup_missing", "hsm_backup_missing"}


class Checks:
    def has_voters(self, cluster):
        roles = [member["role"] for member in cluster.any().read("cluster", "status")["members"]]
        require(sorted(roles) == ["leader"] + ["voter"] * (len(cluster.servers) - 1), f"{cluster} has {len(cluster.servers)} servers, with the roles {roles}")

    def check_workloads(self):
        world, chains, tokens, roots, keys = self.world, {}, {}, {}, {}
        for host in world.hosts():
            probe = f"{host.cluster.prefix}/new-{self.round}-{host}"
            if host is self.resting:
                continue
            if host in self.locked:
                require(fails(world.x509, host) and fails(world.jwt, host, probe), f"{host} is locked, and serves SVIDs")
                continue
            svids, roots[host] = world.x509(host)
            wanted = {probe, host.id} - self.locked_ids | ({f"{TD}/applied-{self.set_version}"} if self.set_version and host is self.root.hosts[0] else set())
            require(wanted == {identity for identity in svids if "/new-" not in identity or identity == probe}, f"{host} serves {sorted(svids)}, not {sorted(wanted)}")
            require(not any(chain in svids.values() for _, chain in self.rekeyed_tokens), f"{host} serves a key from before its rekey")
            chains.update({f"{identity} of {host}": chain for identity, chain in svids.items()})
            tokens[f"the token of {host}"], keys[host] = world.jwt(host, probe)
            require(not self.revoked_roots & set(roots[host]), f"{host} trusts a revoked root")
            require(not self.revoked_keys & set(keys[host]), f"{host} trusts a revoked JWT key")
            for token, _ in self.rekeyed_tokens[-2:]:
                audience = json.loads(decode(token.split(".")[1]))["aud"]
                require(fails(host.call, "api", "validate", "jwt", "-audience", audience[0] if isinstance(audience, list) else audience, "-svid", token, quiet=True), f"{host} accepts a token from before a rekey")
        # Each server may have keys of its own.
        for cluster in world.clusters:
            for server in set(cluster.servers) - {self.resting}:
                mint = ["mint", "-spiffeID", f"{cluster.prefix}/minted", "-ttl", "30s"]
                chains[f"an SVID of {server}"] = certificates(server.call("x509", *mint, quiet=True).split("PRIVATE KEY")[0])
                tokens[f"a token of {server}"] = server.call("jwt", *mint, "-audience", "a", quiet=True).strip()
                if cluster is self.root:
                    self.root_keys.add(key_id(tokens[f"a token of {server}"]))
        for host, trusted in roots.items():
            for what, chain in chains.items():
                world.verify_chain(chain, trusted, f"{host} refuses {what}")
            for what, token in tokens.items():
                world.verify_token(token, keys[host], f"{host} refuses {what}")

    def conditions(self):
        # The agent of a resting host has only been stopped.
        ignored = IGNORED | ({"hosts_silent"} if self.resting else set())
        found = []
        for cluster in self.world.clusters:
            found += [f"{cluster}: {c['name']}: {c['cause']}" for c in cluster.any().read("cluster", "status")["conditions"] if c["name"] not in ignored]
        if self.resting:
            # Status rightly names a host that was off during `rotate -compromised -force`.
            missed = f"is revoked, but these hosts may still trust it: {self.resting.cluster.prefix}/{self.resting}"
            found = [condition for condition in found if not condition.endswith(missed)]
        return found

    def check(self):
        def register():
            for host in self.world.hosts():
                host.cluster.create_entry(host, f"new-{self.round}-{host}")
                fails(host.cluster.any().call, "entry", "delete", "-entryID", f"new-{self.round - 1}-{host}", quiet=True)

        def is_clean():
            for cluster in self.world.clusters:
                self.has_voters(cluster)
            found = [] if self.resting and not self.resting.is_host else self.conditions()
            if any("until there is a new backup" in condition for condition in found):
                self.root.any().call("backup", "save", "-file", self.world.dir / f"{time.time_ns()}.backup")
            require(not found, "; ".join(found))

        began = time.monotonic()
        try:
            eventually(register, SETTLE_SECONDS, 2)
            eventually(self.check_workloads, SETTLE_SECONDS, 2)
        except Failed as failure:
            try:
                status = "; ".join(self.conditions()) or "all is well"
            except Failed:
                status = "nothing"
            return self.violation(f"{failure}; status says: {status}")
        self.world.note(f"  workloads are right after {time.monotonic() - began:.0f} s")
        try:
            eventually(is_clean, SETTLE_SECONDS, 2)
        except Failed as failure:
            self.world.note(f"STATUS: workloads are right, but status says: {failure}")
            self.false_alarms.append(f"round {self.round}: {failure}")
        for machine in self.world.machines:
            if machine.log.exists() and "panicked at" in machine.log.read_text(errors="replace"):
                self.violation(f"{machine} has panicked")

    def watch(self, done):
        """Notes each time that a host serves an SVID that another host's workloads refuse."""
        since = {}
        while not done.wait(1):
            served, wrong = {}, set()
            for host in self.world.hosts():
                if host.enabled:
                    with contextlib.suppress(Failed):
                        served[host] = self.world.x509(host)
            for host, (svids, _) in served.items():
                for other, (_, roots) in served.items():
                    if host.id in svids and fails(self.world.verify_chain, svids[host.id], roots, ""):
                        wrong.add(f"{other} refused the SVID of {host}")
            for what in wrong:
                since.setdefault(what, time.monotonic())
            for what in set(since) - wrong:
                self.world.note(f"  meanwhile, {what} for {time.monotonic() - since.pop(what):.0f} s")
