"""A tool server for the agents of one swarm. It accepts mutual TLS, and a WIT-SVID with a proof token.

It gets its own SVID, the keys and the revocations from `chancery-agent`, so a call needs no request to the cluster.
It writes one JSON line per call to standard output.
"""

import argparse
import asyncio
import json
import ssl
import sys
import time
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web
from cryptography import x509

import spiffe_tls
from wit_verifier import Refused, Verifier
from workload_api import REVOCATIONS, WIT_BUNDLES, X509Source, watch

# The scope that each tool needs. Certificates have no scopes.
TOOLS = {"/whoami": None, "/search": "read", "/publish": "write"}
# chancery-agent confirms the revocations every 2 s, and needs up to 8 s to replace a node that hangs.
SILENCE_SECONDS = 10


@dataclass(frozen=True)
class Caller:
    spiffe_id: str
    kind: str
    credential: str  # serial number or jti, as in the cluster's audit log
    scopes: list[str] = field(default_factory=list)
    issuer: str | None = None  # `iss` of a WIT-SVID
    swarm: str = ""  # the swarm's name in a WIT-SVID


class Revocations:
    """A copy of the revocations that are in force."""

    def __init__(self) -> None:
        self.received = asyncio.Event()
        # The issuers of the swarms whose revocations arrive here begin with it. Empty if it is not known.
        self.issuer_prefix = ""
        self._until: dict[str, int] = {}
        self._current_until = 0.0

    def is_current(self) -> bool:
        """Whether the cluster has lately confirmed that no revocation is missing."""
        return seconds_since_boot() < self._current_until

    def covers(self, spiffe_id: str) -> bool:
        """A revocation of a swarm, a task or an agent covers all IDs below it."""
        parts = spiffe_id.split("/")
        return any("/".join(parts[:end]) in self._until for end in range(4, len(parts) + 1))

    async def follow(self) -> None:
        async for message in watch(REVOCATIONS, on_break=self.invalidate):
            self.apply(message)

    def invalidate(self) -> None:
        self._current_until = 0.0

    def apply(self, message: Any) -> None:
        # By `until` all of its credentials have expired. The margin is for differences between clocks.
        self._until = {prefix: until for prefix, until in self._until.items() if until + 60 > time.time()}
        for withdrawal in message.withdrawals:
            if self._until.pop(withdrawal.id, None):
                log(event="withdrawal", id=withdrawal.id)
        for revocation in message.revocations:
            self._until[revocation.id] = max(revocation.until, self._until.get(revocation.id, 0))
            log(event="revocation", id=revocation.id)
        self.issuer_prefix = message.issuer_prefix
        if message.current:
            self.received.set()
            if not message.stale:
                self._current_until = seconds_since_boot() + SILENCE_SECONDS


class ToolServer:
    def __init__(self, source: X509Source, origin: str, prefix: str, issuer: str | None = None) -> None:
        self._source = source
        self._origin = origin
        self._prefix = prefix.rstrip("/") + "/"
        self._issuer = issuer
        self._verifier = Verifier(source.trust_domain)
        self._has_keys = asyncio.Event()
        self._revocations = Revocations()

    async def serve(self, host: str, port: int) -> None:
        streams = asyncio.gather(self._follow_keys(), self._revocations.follow())
        await self._has_keys.wait()
        await self._revocations.received.wait()
        if not self._issuer and not self._revocations.issuer_prefix:
            print("warning: the swarm's issuer is not known and is not checked; set --issuer", file=sys.stderr)
        runner = web.ServerRunner(web.Server(self._handle))
        await runner.setup()
        await web.TCPSite(runner, host, port, ssl_context=self._tls()).start()
        log(event="listening", url=self._origin)
        await streams

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        path = request.rel_url.raw_path
        try:
            caller = self._authenticate(request, self._origin + path)
        except Refused as refusal:
            log(event="call", path=path, status=401, answer=str(refusal))
            return web.Response(status=401, text=f"{refusal}\n", headers={"WWW-Authenticate": "WPT"})
        status, answer = self._authorize(caller, path)
        log(event="call", path=path, status=status, id=caller.spiffe_id, kind=caller.kind, credential=caller.credential)
        return web.Response(status=status, text=f"{answer}\n")

    def _authenticate(self, request: web.BaseRequest, url: str) -> Caller:
        connection = request.get_extra_info("ssl_object")
        der = connection and connection.getpeercert(binary_form=True)
        if der and "Workload-Identity-Token" not in request.headers:
            certificate = x509.load_der_x509_certificate(der)
            spiffe_id = spiffe_tls.spiffe_id(certificate)
            # A connection can last longer than the certificate that opened it.
            if spiffe_id is None or certificate.not_valid_after_utc.timestamp() < time.time():
                raise Refused("the client certificate is not an SVID, or has expired")
            return Caller(spiffe_id, "x509", str(certificate.serial_number))
        wit = self._verifier.verify(lambda name: request.headers.getall(name, []), url)
        rights = wit.get("chancery_swarm", {})
        # The scopes count only at the agent's resources.
        scopes = rights.get("scopes", []) if self._origin in rights.get("resources", []) else []
        return Caller(wit["sub"], "wit", wit.get("jti", ""), scopes, wit.get("iss"), rights.get("name", ""))

    def _authorize(self, caller: Caller, path: str) -> tuple[int, str]:
        if not caller.spiffe_id.startswith(self._prefix):
            return 403, "not an agent of the swarm"
        if caller.kind == "wit" and not self._has_issuer(caller):
            return 403, "issued by another cluster or swarm"
        if self._revocations.covers(caller.spiffe_id):
            return 403, "revoked"
        if not self._revocations.is_current():
            return 503, "no news from the cluster, so revocations may be missing"
        if path not in TOOLS:
            return 404, "no such tool"
        if TOOLS[path] and TOOLS[path] not in caller.scopes:
            return 403, f"needs the scope {TOOLS[path]}"
        return 200, caller.spiffe_id if path == "/whoami" else "done"

    def _has_issuer(self, caller: Caller) -> bool:
        """The keys of all nested clusters are trusted, but the revocations of only one arrive here."""
        if self._issuer:
            return caller.issuer == self._issuer
        prefix = self._revocations.issuer_prefix
        return not prefix or caller.issuer == prefix + caller.swarm

    async def _follow_keys(self) -> None:
        async for message in watch(WIT_BUNDLES):
            self._verifier.set_keys(message.bundles.get(f"spiffe://{self._source.trust_domain}", '{"keys": []}'))
            self._has_keys.set()

    def _tls(self) -> ssl.SSLContext:
        """Each handshake uses the newest SVID and roots."""
        svid = self._source.svid
        current = listener = spiffe_tls.server_context(self._source.roots, svid)

        def choose(connection: ssl.SSLObject, _name: str | None, _listener: ssl.SSLContext) -> None:
            nonlocal svid, current
            if svid is not self._source.svid:
                svid = self._source.svid
                current = spiffe_tls.server_context(self._source.roots, svid)
            connection.context = current

        listener.sni_callback = choose
        listener.num_tickets = 0  # A resumed session would skip the check against the newest roots.
        return listener


def seconds_since_boot() -> float:
    """Unlike `time.monotonic`, this counts the time in which the host was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def log(**fields: object) -> None:
    print(json.dumps({"time": round(time.time(), 3), **fields}), flush=True)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--allow", required=True, help="SPIFFE ID of the swarm: spiffe://example.org/swarm/NAME")
    parser.add_argument("--issuer", help="issuer of the swarm (default: that of the cluster of chancery-agent)")
    parser.add_argument("--id", default="spiffe://example.org/tools", help="SPIFFE ID of this process")
    parser.add_argument("--listen", default="127.0.0.1:8443", help="address to listen on")
    parser.add_argument("--origin", help="scheme and host by which agents call this server (default https://<listen>)")
    args = parser.parse_args()

    source = X509Source(args.id)
    if not args.allow.startswith(f"spiffe://{source.trust_domain}/"):
        sys.exit(f"--allow must begin with spiffe://{source.trust_domain}/")
    await source.start()
    host, _, port = args.listen.rpartition(":")
    await ToolServer(source, args.origin or f"https://{args.listen}", args.allow, args.issuer).serve(host, int(port))


if __name__ == "__main__":
    asyncio.run(main())
