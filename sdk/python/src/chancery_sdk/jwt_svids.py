"""Verifies JWT-SVIDs (JWT-SVID §3, §4)."""

from typing import Any

import jwt

from . import _messages
from ._jwt import ALGORITHMS, PARSE_ERRORS, key_for, parse_keys
from .errors import ConfigurationError, InvalidTokenError
from .locks import WatcherWithLocks

_MAX_TOKEN_BYTES = 32 << 10


class JwtVerifier(WatcherWithLocks[_messages.JWTBundlesResponse]):
    """Accepts the JWT-SVIDs of one trust domain that are for `audience`.

    Inside `async with` it gets the keys and the locks from the Workload API. Otherwise call `set_keys`; it then checks no
    locks. It does not check the revocations of swarms: use `Revocations`.
    """

    def __init__(self, trust_domain: str, audience: str, *, socket: str | None = None) -> None:
        if not audience or not isinstance(audience, str):
            raise ConfigurationError("audience must be the name by which callers request tokens for this service")
        super().__init__("/SpiffeWorkloadAPI/FetchJWTBundles", _messages.JWTBundlesRequest(), _messages.JWTBundlesResponse, socket)
        self._trust_domain_id = f"spiffe://{trust_domain.removeprefix('spiffe://')}"
        self._audience = audience
        self._keys: dict[str, jwt.PyJWK] = {}

    def set_keys(self, jwks: bytes | str) -> None:
        """Replaces the keys. `jwks` is the trust domain's bundle, or a key set with only its JWT keys."""
        self._keys = parse_keys(jwks, ("jwt-svid", "sig"))

    def verify(self, token: str) -> dict[str, Any]:
        """Returns the claims. `sub` is the caller's SPIFFE ID, which you must still authorize.

        Raises `InvalidTokenError`, its subclass `RevokedError` for a locked or rekeyed ID, or `CannotVerifyError`.
        """
        if len(token) > _MAX_TOKEN_BYTES:
            raise InvalidTokenError("the token is too long")
        try:
            header = jwt.get_unverified_header(token)
            if header.get("typ", "JWT") not in ("JWT", "JOSE"):
                raise InvalidTokenError("the token is not a JWT-SVID: typ is neither JWT nor JOSE")
            key = self._keys.get(header.get("kid", ""))
            if key is None:
                raise InvalidTokenError(f"the token's key is not one of {self._trust_domain_id}")
            options: jwt.types.Options = {"require": ["exp", "sub", "aud"], "verify_iat": False}
            claims = jwt.decode(token, key_for(token, key), ALGORITHMS, options, audience=self._audience)
            if not claims["sub"].startswith(f"{self._trust_domain_id}/"):
                raise InvalidTokenError("the token's subject is in another trust domain")
        except jwt.ExpiredSignatureError:
            raise InvalidTokenError("the token has expired") from None
        except jwt.InvalidAudienceError:
            raise InvalidTokenError(f"the token is not for the audience {self._audience}") from None
        except PARSE_ERRORS:
            raise InvalidTokenError("the token is not a JWT, or its signature or claims are not valid") from None
        self._check_locks(claims["sub"], claims.get("iat"))
        return claims

    def _apply(self, message: _messages.JWTBundlesResponse) -> None:
        self.set_keys(message.bundles.get(self._trust_domain_id, b'{"keys": []}'))
        self._set_ready()
