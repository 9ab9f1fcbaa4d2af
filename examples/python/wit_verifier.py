"""Verifies a WIT-SVID and its proof token (draft-ietf-wimse-wpt-02) with PyJWT.

As a program it is an HTTP server that answers with the caller's SPIFFE ID. It reads the WIT keys from a file, for
example the output of `chancery bundle show -format spiffe`.
"""

import argparse
import base64
import hashlib
import json
import sys
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import jwt
from jwt.types import Options

ALGORITHMS = ["ES256", "ES384", "ES512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512"]
# Five minutes, and one for a client whose clock is ahead.
MAX_PROOF_SECONDS = 360
MAX_SEEN_PROOFS = 1_000_000

Claims = dict[str, Any]


class Refused(Exception):
    """The request does not prove an identity."""


class Verifier:
    """Accepts callers of one trust domain. Replicas of a server must share `_seen`, or each accepts a proof once."""

    def __init__(self, trust_domain: str, issuer: str | None = None) -> None:
        self._issuer = issuer
        self._prefix = f"spiffe://{trust_domain}/"
        self._keys: dict[str, jwt.PyJWK] = {}
        self._lock = threading.Lock()
        self._seen: dict[str, float] = {}  # when to forget it, by hash of caller and jti
        self._swept_at = 0.0

    def set_keys(self, jwks: bytes | str) -> None:
        """Replaces the keys. `jwks` is the trust domain's bundle, or a key set with only its WIT keys."""
        keys = [key for key in json.loads(jwks)["keys"] if key.get("use", "sig") in ("wit-svid", "sig")]
        self._keys = {key["kid"]: jwt.PyJWK(key) for key in keys}

    def verify(self, header: Callable[[str], list[str]], url: str) -> Claims:
        """Returns the WIT's claims for a request to `url`, which has no query. `header` returns a header's values."""
        wits, authorizations = header("Workload-Identity-Token"), header("Authorization")
        require(len(wits) == len(authorizations) == 1, "send one Workload-Identity-Token header and one Authorization header")
        scheme, _, proof = authorizations[0].partition(" ")
        require(scheme.upper() == "WPT", "the Authorization scheme is not WPT")
        wit, key = self._verify_wit(wits[0])
        try:
            # The WIT names the one algorithm that its proofs may use.
            options: Options = {"require": ["exp", "jti", "wth"], "verify_aud": False, "verify_iat": False}
            claims: Claims = jwt.decode(proof.strip(), key, [key.algorithm_name], options)
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise Refused(f"invalid proof: signature or claims: {error}") from error
        require(token_type(proof.strip()) == "wpt+jwt", "invalid proof: typ is not wpt+jwt")
        require(claims.get("aud") in (url, [url]), "invalid proof: aud is not this URL")
        require(int(claims["exp"]) <= time.time() + MAX_PROOF_SECONDS, "invalid proof: exp is too far ahead")
        require(claims["wth"] == token_hash(wits[0]), "invalid proof: wth is the hash of another WIT")
        txn_hashes = [token_hash(token) for token in header("Txn-Token")]
        require(txn_hashes in ([], [claims.get("tth")]), "invalid proof: tth is not the hash of the Txn-Token")
        require(not claims.get("oth"), "invalid proof: oth names tokens that this server does not know")
        require(bool(claims["jti"]), "invalid proof: jti is missing")
        self._use_once(token_hash(f"{wit['sub']} {claims['jti']}"), int(claims["exp"]))
        return wit

    def _verify_wit(self, token: str) -> tuple[Claims, jwt.PyJWK]:
        """Returns the claims and the caller's key."""
        try:
            require(token_type(token) == "wit+jwt", "invalid WIT: typ is not wit+jwt")
            authority = self._keys.get(jwt.get_unverified_header(token).get("kid", ""))
            if authority is None:
                raise Refused("invalid WIT: kid names no WIT key of the trust domain")
            # Without an expected audience PyJWT refuses a token that has one, as WIT-SVID §3.8 requires.
            options: Options = {"require": ["exp", "sub", "cnf"], "verify_iat": False}
            claims: Claims = jwt.decode(token, authority.key, ALGORITHMS, options)
            require(claims["sub"].startswith(self._prefix), "invalid WIT: sub is in another trust domain")
            require(not self._issuer or claims.get("iss") == self._issuer, "invalid WIT: iss is another issuer")
            require(claims["cnf"]["jwk"]["alg"] in ALGORITHMS, "invalid WIT: cnf.jwk.alg is not supported")
            return claims, jwt.PyJWK(claims["cnf"]["jwk"])
        except (jwt.PyJWTError, LookupError, ValueError, TypeError) as error:
            raise Refused(f"invalid WIT: {error}") from error

    def _use_once(self, key: str, expiry: int) -> None:
        with self._lock:
            now = time.time()
            if now > self._swept_at + 10:
                self._seen, self._swept_at = {key: end for key, end in self._seen.items() if end > now}, now
            require(key not in self._seen, "invalid proof: jti was used before")
            require(len(self._seen) < MAX_SEEN_PROOFS, "too many unexpired proofs; try again later")
            # A little longer than its expiry: another request may have read the clock before this one.
            self._seen[key] = expiry + 10


def token_hash(token: str) -> str:
    """The form of `wth` and `tth`."""
    digest = hashlib.sha256(token.encode(errors="replace")).digest()
    return base64.urlsafe_b64encode(digest).rstrip(b"=").decode()


def token_type(token: str) -> str:
    return str(jwt.get_unverified_header(token).get("typ")).lower().removeprefix("application/")


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise Refused(problem)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=Path, required=True, help="trust bundle in SPIFFE's format; read for each request")
    parser.add_argument("--listen", default="127.0.0.1:8080", help="address to listen on")
    parser.add_argument("--origin", help="scheme and host by which clients call this server (default http://<listen>)")
    parser.add_argument("--trust-domain", default="example.org", help="trust domain of the keys and the callers")
    parser.add_argument("--issuer", help="accept only WITs with this `iss` claim, such as those of one swarm")
    args = parser.parse_args()
    verifier = Verifier(args.trust_domain, args.issuer)
    try:
        verifier.set_keys(args.keys.read_bytes())
    except (OSError, ValueError, LookupError, TypeError, jwt.PyJWTError) as error:
        sys.exit(f"--keys {args.keys}: {error}; write it with `chancery bundle show -format spiffe`")

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            verifier.set_keys(args.keys.read_bytes())
            # The client chooses the Host header, so the expected audience must not come from it.
            url = (args.origin or f"http://{address}") + self.path.partition("?")[0]
            try:
                status, text = 200, verifier.verify(lambda name: self.headers.get_all(name, []), url)["sub"]
            except Refused as refusal:
                status, text = 401, str(refusal)
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            if status == 401:
                self.send_header("WWW-Authenticate", "WPT")
            self.end_headers()
            self.wfile.write(f"{text}\n".encode(errors="replace"))

    host, _, port = args.listen.rpartition(":")
    server = ThreadingHTTPServer((host, int(port)), Handler)
    address = f"{host}:{server.server_port}"
    print("listening on", address, flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
