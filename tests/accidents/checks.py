"""What must be true after every round."""

import time
from functools import partial

import workload
from machine import Failure, Machine, Server, eventually, require

LOCKED = "spiffe://example.org/locked"
REKEYED = "spiffe://example.org/rekeyed"
INNOCENT = "spiffe://example.org/innocent"
COMPROMISED = "authority_compromised"
RETURN_SECONDS = 120


class Checks:
    def __init__(self, site, lock_hours):
        self.site = site
        self.violations = []
        self.roots = site.dir / "earlier-roots.pem"
        # The tokens outlive every round, so the rekey has to as well.
        mint = partial(site.first.write, "jwt", "mint", "-audience", "test", "-ttl", "480h", "-spiffeID")
        self.tokens = {identity: mint(identity).strip() for identity in (LOCKED, REKEYED, INNOCENT)}
        site.first.write("lock", "-spiffeID", LOCKED, "-reason", "test", "-for", f"{lock_hours}h")
        site.first.write("rekey", "-spiffeID", REKEYED)
        self.keys = {}
        self.record_authorities()

    def record_authorities(self, revoked=False):
        """Called at the start, and after a rotation on purpose."""
        if revoked:
            self.keys.clear()
            self.tokens.clear()
            self.site.stolen_authorities.clear()
        self.active = self.site.first.authorities("active")
        self.roots.write_text(self.site.first.call("bundle", "show"))
        for server in self.site.servers:
            active = {key["id"] for key in _keys(server) if key["authority_id"] in self.active}
            require(active, f"{server.name} lists no active key")
            self.keys.setdefault(server, set()).update(active)

    def run(self):
        """Returns the milliseconds until all workloads had new SVIDs, or None."""
        site = self.site
        began = time.monotonic()

        def expect(what, check, *arguments):
            try:
                eventually(what, partial(check, *arguments), max(10, int(began + RETURN_SECONDS - time.monotonic())))
            except Failure as failure:
                self.violations.append(str(failure))

        if site.stolen_authorities:
            # After a restore or a wrong date, servers rightly replace these instead of activating them again.
            self.roots = None
        hosts = [host for host in site.hosts if host not in site.refused_hosts]
        for host in hosts:
            host.register()
        for host in hosts:
            expect(f"new X.509-SVIDs on {host.name}", workload.check_x509, site, host, self.roots)
            expect(f"a new JWT-SVID on {host.name}", workload.check_jwt, site, host)
        healed = None if self.violations else int((time.monotonic() - began) * 1000)
        for server in site.servers:
            expect(f"{server.name} to sign below the same root", self._signs, server)
        for machine in site.running(Machine):
            if machine not in site.refused_hosts:
                expect(f"a clean status of {machine.name}", self._is_clean, machine)
        for host in site.refused_hosts:
            expect(f"status to name {host.name}", site.first.reports, "hosts_refused", host.name)
            expect(f"{host.name} to be refused", lambda h: h.id not in h.call("api", "fetch", "x509", check=False), host)
        expect("the same authorities and keys", self._has_authorities)
        expect("the lock and the rekey", self._locks_hold, hosts)
        if site.stolen_authorities:
            expect("status to name the interrupted rotation", site.first.reports, COMPROMISED, "critical")
            if not self.violations:
                self._finish_rotation()
        self.violations += [f"{m.name} has panicked" for m in site.machines if "panicked at" in m.log.read_text()]
        return healed

    def _signs(self, server):
        server.call("x509", "mint", "-spiffeID", INNOCENT, "-write", self.site.dir)
        workload.verify_chain(self.site, self.site.dir / "svid.pem", self.roots or self.site.dir / "bundle.pem")

    def _is_clean(self, machine):
        found = machine.conditions()
        if isinstance(machine, Server) and self.site.refused_hosts:
            found = [c for c in found if c["name"] not in ("hosts_refused", "hosts_silent")]
        if self.site.stolen_authorities:
            found = [c for c in found if c["name"] != COMPROMISED]
        text = "; ".join(f"{c['name']}: {c['cause']}" for c in found)
        self.site.note(f"conditions of {machine.name}: {text or 'none'}")
        require(not found, text)

    def _has_authorities(self):
        for server, keys in self.keys.items():
            lost = keys - {key["id"] for key in _keys(server)}
            require(not lost, f"{server.name} has lost {len(lost)} of {len(keys)} keys")
        active = self.site.first.authorities("active")
        is_same = active == self.active or self.site.stolen_authorities
        require(is_same, f"no longer active: {sorted(self.active - active)}; new: {sorted(active - self.active)}")

    def _locks_hold(self, hosts):
        for server in self.site.servers:
            listed = server.call("lock", "list")
            require(LOCKED in listed and REKEYED in listed, f"{server.name} lists: {' '.join(listed.split())}")
            require("BEGIN" not in server.call("x509", "mint", "-spiffeID", LOCKED, check=False), f"{server.name} signs the locked ID")
        for host in hosts:
            for identity, token in self.tokens.items():
                said = host.call("api", "validate", "jwt", "-audience", "test", "-svid", token, "-timeout", "10s", check=False)
                verdict = "SVID is valid" if identity == INNOCENT else "SVID is not valid"
                require(verdict in said, f"{host.name}, about the earlier token of {identity}: {' '.join(said.split())}")

    def _finish_rotation(self):
        """Does not wait for the minted tokens to expire."""
        first = self.site.first
        running = first.json("rotate", "-compromised", "-dryRun").get("id")
        resume = ["-resume", running] if running else []
        first.call("rotate", "-compromised", *resume, *first.confirmations(), "-force", "-wait", "1s")
        require(self.site.stolen_authorities <= first.authorities("revoked"), "the continued rotation left a stolen authority")
        self.site.stolen_authorities.clear()
        eventually("a clean status after the rotation", lambda: self._is_clean(first))


def _keys(server):
    return [key for key in server.json("hsm", "keys")["keys"] if key["whole"]]
