"""The SVIDs of this process, from the Workload API."""

import re
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import NamedTuple

import jwt
from cryptography.hazmat.primitives.serialization import load_der_private_key

from . import _messages, _workload_api, tls
from ._jwt import PARSE_ERRORS
from .errors import CallError, ConfigurationError, PermissionDeniedError, UnavailableError
from .locks import Locks, WatcherWithLocks

_MAX_JWT_SVIDS = 64
_FETCH_SECONDS = 30
# How long a caller that has a valid JWT-SVID waits for its replacement.
_REPLACE_SECONDS = 1
_MAX_NAMED_IDS = 20
_SPIFFE_ID = re.compile(r"spiffe://[\w./-]+", re.ASCII)


class SvidHolder(ABC):
    """What the sources of X.509-SVIDs offer."""

    @property
    def spiffe_id(self) -> str:
        return self._require()[0]

    @property
    def trust_domain(self) -> str:
        return self.spiffe_id.removeprefix("spiffe://").partition("/")[0]

    @property
    def svid(self) -> tls.Svid:
        """A new object after each update of the SVID or the roots."""
        return self._require()[1]

    @property
    def roots(self) -> bytes:
        """The trust domain's CA certificates, as concatenated DER."""
        return self._require()[2]

    def client_context(self, server_id: str) -> ssl.SSLContext:
        """Returns a context for mutual TLS with `server_id`. Each handshake uses the newest SVID and roots."""
        return tls.client_context(lambda: self.roots, server_id, lambda: self.svid, locks=self._peer_locks())

    def server_context(self, accept: Callable[[str], bool] | None = None, *, allow_anonymous: bool = False) -> ssl.SSLContext:
        """Returns a context as `tls.server_context` does. Each handshake uses the newest SVID and roots."""
        return tls.server_context(lambda: self.roots, lambda: self.svid, accept, allow_anonymous=allow_anonymous, locks=self._peer_locks())

    @abstractmethod
    def _require(self) -> tuple[str, tls.Svid, bytes]:
        """Returns the SPIFFE ID, the SVID and the roots."""

    def _peer_locks(self) -> Locks | None:
        return None


class X509Source(WatcherWithLocks[_messages.X509SVIDResponse], SvidHolder):
    """Keeps the current X.509-SVID and the roots of its trust domain. Use it with `async with`.

    `spiffe_id` chooses one of the identities of this process. It is required if there are several at the start. Its TLS
    contexts refuse locked and rekeyed peers.
    """

    def __init__(self, spiffe_id: str | None = None, *, socket: str | None = None) -> None:
        super().__init__("/SpiffeWorkloadAPI/FetchX509SVID", _messages.X509SVIDRequest(), _messages.X509SVIDResponse, socket)
        self._spiffe_id = spiffe_id
        self._current: tuple[str, tls.Svid, bytes] | None = None
        self._svids: dict[str, _messages.X509SVID] = {}
        self._jwts: dict[tuple[str, ...], _JwtSvid] = {}

    async def wait_ready(self, timeout: float = 30) -> None:
        await super().wait_ready(timeout)
        if self._spiffe_id is None:
            self._select(await self._choose(list(self._svids)))

    async def jwt_svid(self, audience: str, *more_audiences: str) -> str:
        """Returns a JWT-SVID. It gets a new one after half of its lifetime, and keeps the last while the agent is unavailable."""
        audiences = (audience, *more_audiences)
        known, svid = self._jwts.get(audiences), self.svid
        # After a rekey or the end of an authority, the agent sends another X.509-SVID, and the token may be refused.
        if known and known.svid is svid and time.time() < known.replace_at:
            return known.token
        is_valid = known is not None and time.time() + _REPLACE_SECONDS < known.expires_at
        request = _messages.JWTSVIDRequest(audience=audiences, spiffe_id=self.spiffe_id)
        try:
            method, seconds = "/SpiffeWorkloadAPI/FetchJWTSVID", _REPLACE_SECONDS if is_valid else _FETCH_SECONDS
            response = await _workload_api.call(self._socket, method, request, _messages.JWTSVIDResponse, seconds)
            token = response.svids[0].svid
            expires_at = int(jwt.decode(token, options={"verify_signature": False})["exp"])
        except UnavailableError:
            if known is None or not is_valid:
                raise
            token, expires_at = known.token, known.expires_at
        except PARSE_ERRORS:
            raise CallError("INTERNAL", "chancery-agent sent no valid JWT-SVID") from None
        self._jwts[audiences] = _JwtSvid(token, expires_at, (time.time() + expires_at) / 2, svid)
        if len(self._jwts) > _MAX_JWT_SVIDS:
            del self._jwts[next(iter(self._jwts))]
        return token

    async def _choose(self, spiffe_ids: list[str]) -> str:
        """Returns the one to use of several identities."""
        raise ConfigurationError(f"this process has several identities; choose one with `spiffe_id=`: {listed(spiffe_ids)}")

    def _peer_locks(self) -> Locks:
        return self.locks

    def _require(self) -> tuple[str, tls.Svid, bytes]:
        if self._current is None:
            raise ConfigurationError("there is no X.509-SVID yet; use the X509Source or Minter with `async with`")
        return self._current

    def _apply(self, message: _messages.X509SVIDResponse) -> None:
        self._svids = {}
        for svid in message.svids:
            self._svids.setdefault(svid.spiffe_id, svid)
        if self._spiffe_id is None and len(self._svids) == 1:
            [self._spiffe_id] = self._svids
        if self._spiffe_id in self._svids:
            self._select(self._spiffe_id)
        elif self._spiffe_id is not None or not self._svids:
            self._jwts.clear()
            self._problem = (
                f"this process has no identity {self._spiffe_id}, but {listed(self._svids) or 'none'}; "
                "correct `spiffe_id=`, or create a registration entry"
            )
            return
        self._set_ready()

    def _metadata(self) -> list[tuple[str, str]]:
        """Names the identity, or the agent would wait for the SVID of the process's first one."""
        return [("chancery-spiffe-id", self._spiffe_id)] if self._spiffe_id and _SPIFFE_ID.fullmatch(self._spiffe_id) else []

    def _on_error(self, error: Exception) -> None:
        if isinstance(error, PermissionDeniedError):
            self._jwts.clear()

    def _select(self, spiffe_id: str) -> None:
        svid = self._svids.get(spiffe_id)
        if svid is None:
            raise ConfigurationError(f"this process no longer has the identity {spiffe_id}")
        key = load_der_private_key(svid.x509_svid_key, None)
        self._spiffe_id, self._current = spiffe_id, (spiffe_id, tls.Svid(split_der(svid.x509_svid), key), svid.bundle)


class _JwtSvid(NamedTuple):
    token: str
    expires_at: int
    replace_at: float
    svid: tls.Svid
    """The X.509-SVID at the time of its fetch."""

    def __repr__(self) -> str:
        return f"_JwtSvid(expires_at={self.expires_at})"


def listed(spiffe_ids: Iterable[str]) -> str:
    """Returns the IDs for an error message."""
    names = list(spiffe_ids)
    more = len(names) - _MAX_NAMED_IDS
    return ", ".join(names[:_MAX_NAMED_IDS]) + (f" and {more} more" if more > 0 else "")


def split_der(chain: bytes) -> list[bytes]:
    """Splits concatenated certificates. Each is longer than 127 bytes, so its length has the long form."""
    certificates = []
    while chain:
        start = 2 + int.from_bytes(chain[1:2], "big") - 0x80
        end = start + int.from_bytes(chain[2:start], "big")
        if chain[0] != 0x30 or start <= 2 or end > len(chain):
            raise ValueError("the X.509-SVID is not a sequence of DER certificates")
        certificates.append(chain[:end])
        chain = chain[end:]
    return certificates
