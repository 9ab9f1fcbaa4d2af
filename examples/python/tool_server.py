"""A tool server for the agents of one swarm. It accepts mutual TLS, and a WIT-SVID with a proof token.

It gets its own SVID, the keys, the revocations and the locks from `chancery-agent`, so a call needs no request to the cluster.
It writes one JSON line per call to standard output.
"""

import argparse
import asyncio
import json
import sys
import time
from dataclasses import dataclass, field

from aiohttp import web
from chancery_sdk import (
    CannotVerifyError,
    ChanceryError,
    InvalidTokenError,
    Revocations,
    WitVerifier,
    X509Source,
    tls,
)
from cryptography import x509

# The scope that each tool needs. Certificates have no scopes.
TOOLS = {"/whoami": None, "/search": "read", "/publish": "write"}


@dataclass(frozen=True)
class Caller:
    spiffe_id: str
    kind: str
    credential: str  # serial number or jti, as in the cluster's audit log
    scopes: list[str] = field(default_factory=list)
    issuer: str | None = None  # `iss` of a WIT-SVID
    swarm: str = ""  # the swarm's name in a WIT-SVID


class ToolServer:
    def __init__(self, source: X509Source, origin: str, prefix: str, issuer: str | None = None) -> None:
        self._source = source
        self._origin = origin
        self._prefix = prefix.rstrip("/") + "/"
        self._issuer = issuer
        self._verifier = WitVerifier(source.trust_domain)
        self._revocations = Revocations(on_change=lambda event, spiffe_id: log(event=event, id=spiffe_id))

    async def serve(self, host: str, port: int) -> None:
        async with self._verifier, self._revocations:
            if not self._issuer and not self._revocations.issuer_prefix:
                print("warning: the swarm's issuer is not known and is not checked; set --issuer", file=sys.stderr)
            runner = web.ServerRunner(web.Server(self._handle))
            await runner.setup()
            # A caller with a WIT-SVID sends no certificate.
            await web.TCPSite(runner, host, port, ssl_context=self._source.server_context(allow_anonymous=True)).start()
            log(event="listening", url=self._origin)
            await asyncio.Event().wait()

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        path = request.rel_url.raw_path
        await self._revocations.wait_for_agent()
        try:
            caller = self._authenticate(request, self._origin + path)
        except InvalidTokenError as refusal:
            log(event="call", path=path, status=401, answer=str(refusal))
            return web.Response(status=401, text=f"{refusal}\n", headers={"WWW-Authenticate": "WPT"})
        except CannotVerifyError as doubt:
            log(event="call", path=path, status=503, answer=str(doubt))
            return web.Response(status=503, text=f"{doubt}\n")
        status, answer = self._authorize(caller, path)
        log(event="call", path=path, status=status, id=caller.spiffe_id, kind=caller.kind, credential=caller.credential)
        return web.Response(status=status, text=f"{answer}\n")

    def _authenticate(self, request: web.BaseRequest, url: str) -> Caller:
        connection = request.get_extra_info("ssl_object")
        der = connection and connection.getpeercert(binary_form=True)
        if der and "Workload-Identity-Token" not in request.headers:
            certificate = x509.load_der_x509_certificate(der)
            spiffe_id = tls.spiffe_id(certificate)
            # A connection can last longer than the certificate that opened it.
            if spiffe_id is None or certificate.not_valid_after_utc.timestamp() < time.time():
                raise InvalidTokenError("the client certificate is not an SVID, or has expired")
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

    host, _, port = args.listen.rpartition(":")
    try:
        async with X509Source(args.id) as source:
            if not args.allow.startswith(f"spiffe://{source.trust_domain}/"):
                sys.exit(f"--allow must begin with spiffe://{source.trust_domain}/")
            await ToolServer(source, args.origin or f"https://{args.listen}", args.allow, args.issuer).serve(host, int(port))
    except ChanceryError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    asyncio.run(main())
