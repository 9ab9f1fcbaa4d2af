"""SVIDs for a CI job or a function that has its platform's OIDC token, and no agent."""

import asyncio
import json
import logging
import os
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Self
from urllib.parse import quote, urlencode, urlsplit

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from . import _platform_tokens, tls
from ._https import REQUEST_ERRORS, HttpsClient, issuer_ca_file
from ._jwt import PARSE_ERRORS
from .errors import (
    CallError,
    ChanceryError,
    ConfigurationError,
    ExpiredError,
    LimitReachedError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
)
from .x509_source import SvidHolder

_MAX_RESPONSE_BYTES = 16 << 20
_MAX_JWT_SVIDS = 64
_MAX_PAUSE_SECONDS = 30
# The trust bundle arrives only with an SVID, and `chancery rotate` gives jobs this long to fetch a new root.
_MAX_RENEWAL_SECONDS = 30 * 60
_ERRORS: dict[int, tuple[type[CallError], str]] = {
    400: (CallError, "INVALID_ARGUMENT"),
    401: (UnauthenticatedError, "UNAUTHENTICATED"),
    403: (PermissionDeniedError, "PERMISSION_DENIED"),
    404: (CallError, "NOT_FOUND"),
    413: (CallError, "INVALID_ARGUMENT"),
    429: (LimitReachedError, "RESOURCE_EXHAUSTED"),
}
_KEY_TYPES: dict[str, Callable[[], ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey]] = {
    "ec-p256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "ec-p384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "rsa-2048": lambda: rsa.generate_private_key(65537, 2048),
}
_log = logging.getLogger("chancery_sdk")


class PlatformSource(SvidHolder):
    """Exchanges a platform's token for SVIDs. Inside `async with` it keeps a current X.509-SVID.

    `url` is the cluster's `issuance.jwt_issuer`. Each request calls `get_token`, which may be async, or reads `token_file`.
    Without both, GitHub Actions is asked for a token with `token_audience`, by default `<url>/platforms/<platform>`.
    `spiffe_id` or `hint` chooses among the matching entries. Its TLS contexts do not check locks.
    """

    def __init__(
        self,
        platform: str,
        url: str,
        *,
        get_token: _platform_tokens.GetToken | None = None,
        token_file: str | os.PathLike[str] | None = None,
        token_audience: str | None = None,
        spiffe_id: str | None = None,
        hint: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        retry_seconds: float = 20,
        key_type: str = "ec-p256",
    ) -> None:
        if key_type not in _KEY_TYPES:
            raise ConfigurationError(f"`key_type` must be one of {', '.join(_KEY_TYPES)}")
        if not _is_plain_https(url):
            raise ConfigurationError("the cluster's URL must begin with https://, and have no user, query or fragment")
        if sum(option is not None for option in (get_token, token_file, token_audience)) > 1:
            raise ConfigurationError("pass only one of `get_token`, `token_file` and `token_audience`")
        if get_token is not None and not callable(get_token):
            raise ConfigurationError("`get_token` must be a function, because each renewal needs a current token")
        endpoint = f"{url.rstrip('/')}/platforms/{quote(platform, safe='')}"
        if token_file is not None:
            get_token = _platform_tokens.from_file(token_file)
        self.renewal_error: ChanceryError | None = None
        """Why the last renewal of the X.509-SVID failed. None after a success."""
        self._get_token = get_token or _platform_tokens.from_github_actions(token_audience or endpoint)
        self._client = HttpsClient(endpoint, issuer_ca_file(ca_file), _MAX_RESPONSE_BYTES)
        self._spiffe_id, self._hint = spiffe_id, hint
        self._retry_seconds = retry_seconds
        self._generate_key = _KEY_TYPES[key_type]
        self._x509: Issued[tuple[tls.Svid, bytes]] | None = None
        self._jwts: dict[tuple[str, ...], Issued[str]] = {}
        self._x509_lock, self._jwt_lock = asyncio.Lock(), asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        await self.refresh()
        self._task = self._task or asyncio.create_task(self._keep_current())
        return self

    async def __aexit__(self, *_: object) -> None:
        if task := self._task:
            self._task = None
            task.cancel()
            await asyncio.wait([task])

    async def refresh(self) -> None:
        """Gets an X.509-SVID if it has none, or half of its lifetime has passed. Raises only if it then has no valid one.

        Call it at each invocation of a function that its platform freezes in between.
        """
        async with self._x509_lock:
            if self._x509 and not self._x509.is_due():
                return
            key = await asyncio.to_thread(self._generate_key)
            csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
            form = [("csr", csr.public_bytes(Encoding.PEM).decode())]
            self._x509 = await self._replace(self._x509, form, lambda body: parse_x509(body, key))
            self.renewal_error = self._x509.error

    async def jwt_svid(self, audience: str, *more_audiences: str) -> str:
        """Returns a JWT-SVID. It gets a new one after half of its lifetime. This needs no `async with`."""
        audiences = (audience, *more_audiences)
        async with self._jwt_lock:
            issued = self._jwts.get(audiences)
            if issued is None or issued.is_due():
                issued = self._jwts[audiences] = await self._replace(issued, [("audience", each) for each in audiences], parse_jwt)
                if len(self._jwts) > _MAX_JWT_SVIDS:
                    del self._jwts[next(iter(self._jwts))]
            return issued.value

    def _require(self) -> tuple[str, tls.Svid, bytes]:
        if self._x509 is None:
            raise ConfigurationError("there is no X.509-SVID yet; use the PlatformSource with `async with`, or call `refresh`")
        if time.time() >= self._x509.expires_at:
            raise ExpiredError(f"the X.509-SVID of {self._x509.spiffe_id} has expired; call `refresh`") from self.renewal_error
        return self._x509.spiffe_id, *self._x509.value

    async def _keep_current(self) -> None:
        """Continues after refusals too, because the entry or the token may change."""
        while self._x509:
            await asyncio.sleep(min(max(self._x509.renew_at - time.time(), 0), _MAX_PAUSE_SECONDS))
            try:
                await self.refresh()
            except ChanceryError as error:
                self.renewal_error = error

    async def _replace[T](self, old: Issued[T] | None, form: Sequence[tuple[str, str]], parse: Callable[[bytes], Issued[T]]) -> Issued[T]:
        """After a failure it returns `old` if that is still valid, and sets the time of the next attempt."""
        try:
            return await self._exchange(form, parse, 0 if old and time.time() < old.expires_at else self._retry_seconds)
        except ChanceryError as error:
            if old is None:
                raise
            _log.log(logging.DEBUG if old.error else logging.WARNING, "cannot renew the SVID of %s: %s", old.spiffe_id, error)
            old.postpone(error)
            if time.time() >= old.expires_at:
                raise
            return old

    async def _exchange[T](self, form: Sequence[tuple[str, str]], parse: Callable[[bytes], Issued[T]], retry_seconds: float) -> Issued[T]:
        deadline, pause = time.monotonic() + retry_seconds, 0.2
        while True:
            try:
                issued = parse(await self._post(form))
                break
            except (UnavailableError, LimitReachedError):
                if time.monotonic() + pause > deadline:
                    raise
            await asyncio.sleep(pause * random.uniform(0.5, 1))
            pause = min(2 * pause, 5)
        if self._spiffe_id not in (None, issued.spiffe_id):
            raise CallError("INTERNAL", f"the node returned an SVID of {issued.spiffe_id}, not of {self._spiffe_id}")
        if time.time() >= issued.expires_at:
            raise ExpiredError("the node returned an SVID that has expired; check the clock of this machine")
        # A new entry must not change the identity of a running job.
        self._spiffe_id = issued.spiffe_id
        return issued

    async def _post(self, form: Sequence[tuple[str, str]]) -> bytes:
        try:
            async with asyncio.timeout(_MAX_PAUSE_SECONDS):
                fields = {"token": await _platform_tokens.current(self._get_token), "spiffe_id": self._spiffe_id, "hint": self._hint}
                encoded = urlencode([*((name, value) for name, value in fields.items() if value), *form]).encode()
                status, body = await asyncio.to_thread(self._client.send, encoded)
        except ChanceryError:
            raise
        except REQUEST_ERRORS as error:
            raise UnavailableError("UNAVAILABLE", f"cannot call {self._client.url}: {str(error) or 'timed out'}") from error
        if status != 200:
            raise refusal(status, body)
        return body


@dataclass
class Issued[T]:
    """An SVID, and when to renew it. Times are Unix seconds."""

    spiffe_id: str
    expires_at: int
    value: T = field(repr=False)
    renew_at: float = field(init=False)
    error: ChanceryError | None = None
    """Why the last attempt to replace it failed."""
    _pause: float = 0.5

    def __post_init__(self) -> None:
        self.renew_at = min((time.time() + self.expires_at) / 2, time.time() + _MAX_RENEWAL_SECONDS)

    def is_due(self) -> bool:
        return time.time() >= min(self.renew_at, self.expires_at)

    def postpone(self, error: ChanceryError) -> None:
        self.error, self._pause = error, min(2 * self._pause, _MAX_PAUSE_SECONDS)
        self.renew_at = time.time() + self._pause * random.uniform(0.5, 1)


def parse_x509(body: bytes, key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> Issued[tuple[tls.Svid, bytes]]:
    """Returns the SVID with the roots of its trust domain."""
    try:
        answer = json.loads(body)
        chain, roots = (x509.load_pem_x509_certificates(answer[name].encode()) for name in ("x509_svid", "bundle"))
        spiffe_id = tls.spiffe_id(chain[0])
        if spiffe_id is None or spiffe_id != answer["spiffe_id"] or chain[0].public_key() != key.public_key():
            raise ValueError
        svid = tls.Svid([each.public_bytes(Encoding.DER) for each in chain], key)
        expires_at = int(chain[0].not_valid_after_utc.timestamp())
        return Issued(spiffe_id, expires_at, (svid, b"".join(each.public_bytes(Encoding.DER) for each in roots)))
    except (*PARSE_ERRORS, UnsupportedAlgorithm, x509.InvalidVersion):
        raise CallError("INTERNAL", "the response has no X.509-SVID for the key of the request; check the cluster's URL") from None


def parse_jwt(body: bytes) -> Issued[str]:
    try:
        answer = json.loads(body)
        if not answer["spiffe_id"].startswith("spiffe://") or len(answer["jwt_svid"].split(".")) != 3:
            raise ValueError
        return Issued(answer["spiffe_id"], int(answer["expires_at"]), answer["jwt_svid"])
    except PARSE_ERRORS:
        raise CallError("INTERNAL", "the response has no JWT-SVID; check the cluster's URL") from None


def refusal(status: int, body: bytes) -> CallError:
    """The error for an HTTP status. Other bodies than Chancery's are left out, because a proxy may repeat the request."""
    kind, code = _ERRORS.get(status, (UnavailableError, "UNAVAILABLE") if status >= 500 else (CallError, "UNKNOWN"))
    try:
        text = "".join(c if c.isprintable() else "?" for c in json.loads(body)["error_description"][:2000])
    except PARSE_ERRORS:
        text = f"HTTP status {status}" + ("" if status >= 500 else "; check the cluster's URL, and that its nodes have [[platforms]]")
    return kind(code, text)


def _is_plain_https(url: str) -> bool:
    try:
        return url.startswith("https://") and bool(urlsplit(url).hostname) and not set(url) & set("@?#")
    except ValueError:
        return False
