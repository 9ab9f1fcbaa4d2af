"""Verifies the OAuth access tokens of a swarm (RFC 9068 §4), and follows its revocations and the locks."""

import logging
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Self

import jwt

from ._issuer_keys import IssuerKeys
from ._jwt import ALGORITHMS, PARSE_ERRORS, key_for, token_type
from ._options import string_list
from .errors import CannotVerifyError, ConfigurationError, InsufficientScopeError, InvalidTokenError, RevokedError
from .locks import Locks
from .revocations import Revocations

_MAX_TOKEN_BYTES = 32 << 10
_ISSUER = re.compile(r"(https://[^\s?#]+)/oauth/[a-z0-9.-]+")
_RESOURCE = re.compile(r'https?://(?![/?])(?:(?!["\\#])[!-~])+')
_log = logging.getLogger("chancery_sdk")


@dataclass(frozen=True)
class Caller:
    """The agent that sent a valid access token."""

    spiffe_id: str
    scopes: tuple[str, ...]
    user: str | None
    """The `sub` claim of the user for whom it acts. It is unique only together with `user_issuer`."""
    user_issuer: str | None
    token_id: str
    """The `jti` claim. Log it: `chancery audit trace -jti` finds the agent, its parents, the task and the user."""
    expires_at: int
    claims: Mapping[str, Any] = field(repr=False)

    def require(self, scopes: Iterable[str]) -> None:
        """Raises `InsufficientScopeError` unless it has all of these scopes."""
        needed = string_list("scopes", scopes)
        if not set(needed) <= set(self.scopes):
            raise InsufficientScopeError(dict.fromkeys(needed))


class AccessTokenVerifier:
    """Accepts the tokens that one swarm has issued for one resource, unless their agent is revoked or locked.

    `issuer` is `<jwt_issuer>/oauth/<swarm>`. `resource` is the URL of this server, as in the swarm's template. The
    verifier starts to follow revocations with `async with`, or else with the first token. `ca_file` replaces
    CHANCERY_ISSUER_CA_FILE. `socket` and `max_silence` are as for `Revocations`.
    """

    def __init__(
        self,
        issuer: str,
        resource: str,
        *,
        ca_file: str | os.PathLike[str] | None = None,
        socket: str | None = None,
        max_silence: float = 10,
    ) -> None:
        parts = _ISSUER.fullmatch(issuer)
        if not parts:
            raise ConfigurationError(f"the issuer {issuer!r} is not https://HOST/oauth/SWARM; `chancery swarm show` prints it")
        if not _RESOURCE.fullmatch(resource):
            raise ConfigurationError(f"the resource {resource!r} is not an HTTP URL without a fragment")
        self.issuer = issuer
        self.resource = resource
        self._issuer_prefix = f"{parts[1]}/swarms/"
        self._keys = IssuerKeys(f"{issuer}/keys", ca_file)
        self._revocations = Revocations(socket=socket, max_silence=max_silence)
        self._locks = Locks(socket=socket)
        self._has_logged_mismatch = False

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def start(self) -> None:
        """Starts to follow revocations, unless it does. It does not wait for `chancery-agent`."""
        self._revocations.start()

    async def close(self) -> None:
        await self._revocations.close()
        await self._locks.close()
        await self._keys.close()

    async def verify(self, token: str) -> Caller:
        """Returns the caller. Raises `InvalidTokenError`, its subclass `RevokedError`, or `CannotVerifyError`."""
        self.start()
        key = await self._keys.get(_key_id(token))
        if key is None:
            raise InvalidTokenError("the token's key is not one of the issuer's")
        caller = self._decode(token, key)
        await self._revocations.wait_for_agent()
        # Until revocations arrive, every token is refused, and this process may lack the identity to watch locks.
        if self._revocations.is_current():
            await self._locks.wait_briefly()
        self._check_revocations(caller)
        self._locks.check(caller.spiffe_id, caller.claims["iat"])
        return caller

    def _decode(self, token: str, key: jwt.PyJWK) -> Caller:
        try:
            claims = jwt.decode(
                token, key_for(token, key), ALGORITHMS, {"require": ["exp", "iat"], "verify_aud": False, "verify_iat": False}
            )
        except jwt.ExpiredSignatureError:
            raise InvalidTokenError("the token has expired") from None
        except PARSE_ERRORS:
            raise InvalidTokenError("the token's signature or claims are not valid") from None
        if claims.get("iss") != self.issuer:
            raise InvalidTokenError("the token is from another issuer")
        if claims.get("aud") not in (self.resource, [self.resource]):
            raise InvalidTokenError("the token is for another resource")
        return _caller(claims)

    def _check_revocations(self, caller: Caller) -> None:
        if self._revocations.covers(caller.spiffe_id):
            raise RevokedError("the agent is revoked")
        if not self._revocations.is_current():
            raise CannotVerifyError("chancery-agent on this server's host has not confirmed the revocations, so some may be missing")
        if self._revocations.issuer_prefix != self._issuer_prefix:
            if not self._has_logged_mismatch:
                self._has_logged_mismatch = True
                problem = "chancery-agent sends the revocations of %r, not of %r; use an agent of the issuer's cluster"
                _log.error(problem, self._revocations.issuer_prefix, self._issuer_prefix)
            raise CannotVerifyError("chancery-agent sends the revocations of another cluster than the issuer's")


def _key_id(token: str) -> str:
    if len(token) > _MAX_TOKEN_BYTES:
        raise InvalidTokenError("the token is too long")
    try:
        kind, key_id = token_type(token), str(jwt.get_unverified_header(token).get("kid"))
    except PARSE_ERRORS:
        raise InvalidTokenError("the token is not a JWT") from None
    if kind != "at+jwt":
        raise InvalidTokenError("the token is not an access token: typ is not at+jwt")
    return key_id


def _caller(claims: dict[str, Any]) -> Caller:
    for name in ("sub", "client_id", "scope", "jti"):
        if not isinstance(claims.get(name), str):
            raise InvalidTokenError(f"the token's claim {name} is missing or not a string")
    if not claims["client_id"].startswith("spiffe://"):
        raise InvalidTokenError("the token's client_id is not a SPIFFE ID")
    user = user_issuer = None
    if "act" in claims or claims["sub"] != claims["client_id"]:
        subject = claims.get("sub_id")
        user, user_issuer = claims["sub"], subject.get("iss") if isinstance(subject, dict) else None
        if not isinstance(user_issuer, str):
            raise InvalidTokenError("the token names a user, but not the user's issuer")
    return Caller(claims["client_id"], tuple(claims["scope"].split()), user, user_issuer, claims["jti"], int(claims["exp"]), claims)
