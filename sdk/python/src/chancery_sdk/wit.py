"""Verifies a WIT-SVID and its proof token (draft-ietf-wimse-wpt-02 §2)."""

import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

import jwt

from . import _messages
from ._jwt import ALGORITHMS, PARSE_ERRORS, key_for, parse_keys, token_type
from ._proofs import token_hash
from .errors import InvalidTokenError
from .locks import WatcherWithLocks

# Five minutes, and one for a client whose clock is ahead.
_MAX_PROOF_SECONDS = 360
_MAX_SEEN_PROOFS = 1_000_000
_SWEEP_SECONDS = 10


class WitVerifier(WatcherWithLocks[_messages.WITBundlesResponse]):
    """Accepts callers of one trust domain, and with `issuer` only those with this `iss` claim.

    Inside `async with` it gets the keys and the locks from the Workload API. Otherwise call `set_keys`; it then checks no
    locks. It does not check revocations: use `Revocations`. It remembers proofs in memory, so each replica of a server
    accepts a proof once.
    """

    def __init__(self, trust_domain: str, issuer: str | None = None, *, socket: str | None = None) -> None:
        super().__init__("/SpiffeWorkloadAPI/FetchWITBundles", _messages.WITBundlesRequest(), _messages.WITBundlesResponse, socket)
        self._issuer = issuer
        self._trust_domain_id = f"spiffe://{trust_domain}"
        self._keys: dict[str, jwt.PyJWK] = {}
        self._lock = threading.Lock()
        self._seen: dict[str, float] = {}  # when to forget it, by hash of caller and jti
        self._swept_at = 0.0

    def set_keys(self, jwks: bytes | str) -> None:
        """Replaces the keys. `jwks` is the trust domain's bundle, or a key set with only its WIT keys."""
        self._keys = parse_keys(jwks, ("wit-svid", "sig"))

    def verify(self, header: Callable[[str], Sequence[str]], url: str) -> dict[str, Any]:
        """Returns the WIT's claims for a request to `url`, which has no query. `header` returns a header's values.

        Raises `InvalidTokenError`, its subclass `RevokedError` for a locked or rekeyed ID, or `CannotVerifyError`.
        """
        wits, authorizations = header("Workload-Identity-Token"), header("Authorization")
        _require(len(wits) == len(authorizations) == 1, "send one Workload-Identity-Token header and one Authorization header")
        scheme, _, proof = authorizations[0].partition(" ")
        _require(scheme.upper() == "WPT", "the Authorization scheme is not WPT")
        wit, key = self._verify_wit(wits[0])
        try:
            # The WIT names the one algorithm that its proofs may use.
            claims = jwt.decode(
                proof.strip(), key, [key.algorithm_name], {"require": ["exp", "jti", "wth"], "verify_aud": False, "verify_iat": False}
            )
        except PARSE_ERRORS as error:
            raise InvalidTokenError(f"invalid proof: signature or claims: {error}") from None
        _require(token_type(proof.strip()) == "wpt+jwt", "invalid proof: typ is not wpt+jwt")
        _require(claims.get("aud") in (url, [url]), "invalid proof: aud is not this URL")
        _require(int(claims["exp"]) <= time.time() + _MAX_PROOF_SECONDS, "invalid proof: exp is too far ahead")
        _require(claims["wth"] == token_hash(wits[0]), "invalid proof: wth is the hash of another WIT")
        txn_hashes = [token_hash(token) for token in header("Txn-Token")]
        _require(txn_hashes in ([], [claims.get("tth")]), "invalid proof: tth is not the hash of the Txn-Token")
        _require(not claims.get("oth"), "invalid proof: oth names tokens that this server does not know")
        _require(bool(claims["jti"]), "invalid proof: jti is missing")
        self._check_locks(wit["sub"], wit.get("iat"))
        self._use_once(token_hash(f"{wit['sub']} {claims['jti']}"), int(claims["exp"]))
        return wit

    def _apply(self, message: _messages.WITBundlesResponse) -> None:
        self.set_keys(message.bundles.get(self._trust_domain_id, '{"keys": []}'))
        self._set_ready()

    def _verify_wit(self, token: str) -> tuple[dict[str, Any], jwt.PyJWK]:
        """Returns the claims and the caller's key."""
        try:
            _require(token_type(token) == "wit+jwt", "invalid WIT: typ is not wit+jwt")
            authority = self._keys.get(jwt.get_unverified_header(token).get("kid", ""))
            if authority is None:
                raise InvalidTokenError("invalid WIT: kid names no WIT key of the trust domain")
            # Without an expected audience PyJWT refuses a token that has one, as WIT-SVID §3.8 requires.
            claims = jwt.decode(token, key_for(token, authority), ALGORITHMS, {"require": ["exp", "sub", "cnf"], "verify_iat": False})
            _require(claims["sub"].startswith(f"{self._trust_domain_id}/"), "invalid WIT: sub is in another trust domain")
            _require(not self._issuer or claims.get("iss") == self._issuer, "invalid WIT: iss is another issuer")
            _require(claims["cnf"]["jwk"]["alg"] in ALGORITHMS, "invalid WIT: cnf.jwk.alg is not supported")
            return claims, jwt.PyJWK(claims["cnf"]["jwk"])
        except PARSE_ERRORS as error:
            raise InvalidTokenError(f"invalid WIT: {error}") from None

    def _use_once(self, key: str, expiry: int) -> None:
        with self._lock:
            now = time.time()
            if now > self._swept_at + _SWEEP_SECONDS:
                self._seen, self._swept_at = {key: end for key, end in self._seen.items() if end > now}, now
            _require(key not in self._seen, "invalid proof: jti was used before")
            _require(len(self._seen) < _MAX_SEEN_PROOFS, "too many unexpired proofs; try again later")
            # A little longer than its expiry: another request may have read the clock before this one.
            self._seen[key] = expiry + 10


def _require(condition: bool, problem: str) -> None:
    if not condition:
        raise InvalidTokenError(problem)
