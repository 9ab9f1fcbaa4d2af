"""Fetches and caches the public keys of an issuer."""

import asyncio
import http.client
import ipaddress
import logging
import math
import os
import ssl
import urllib.request
from urllib.parse import urlsplit

import jwt

from ._jwt import parse_keys
from .errors import CannotVerifyError, ConfigurationError
from .revocations import seconds_since_boot

_REFRESH_SECONDS = 60
# How long keys are used while the issuer is unreachable.
_MAX_AGE_SECONDS = 600
# Tokens with unknown keys cause at most one request in this time.
_MIN_INTERVAL_SECONDS = 1
_TIMEOUT_SECONDS = 5
_MAX_BYTES = 1 << 20
_log = logging.getLogger("chancery_sdk")


class IssuerKeys:
    """The JSON Web Key Set at an HTTPS URL. `ca_file` replaces the system's CAs; the default is CHANCERY_ISSUER_CA_FILE."""

    def __init__(self, url: str, ca_file: str | os.PathLike[str] | None) -> None:
        ca_file = ca_file or os.environ.get("CHANCERY_ISSUER_CA_FILE") or None
        try:
            context = ssl.create_default_context(cafile=ca_file)
        except OSError as error:
            raise ConfigurationError(f"cannot read the issuer's CA certificates from {ca_file}: {error}") from error
        self._url = url
        # Without further handlers it follows no redirect and knows only HTTPS.
        self._opener = urllib.request.OpenerDirector()
        self._opener.add_handler(urllib.request.HTTPSHandler(context=context))
        if not _is_loopback(urlsplit(url).hostname or ""):
            self._opener.add_handler(urllib.request.ProxyHandler())
        self._keys: dict[str, jwt.PyJWK] = {}
        self._fetched_at = self._tried_at = -math.inf
        self._has_failed = False
        self._fetch: asyncio.Task[None] | None = None

    async def get(self, key_id: str) -> jwt.PyJWK | None:
        """Returns None if the issuer has no such key. Raises `CannotVerifyError` if that is not known."""
        age = seconds_since_boot() - self._fetched_at
        is_known = key_id in self._keys and age < _MAX_AGE_SECONDS
        if not is_known or age > _REFRESH_SECONDS:
            self._start_fetch()
        if is_known:
            return self._keys[key_id]
        if self._fetch:
            await asyncio.wait([self._fetch], timeout=_TIMEOUT_SECONDS)
        if self._has_failed or self._fetch:
            raise CannotVerifyError("the issuer's keys are not available")
        return self._keys.get(key_id)

    async def close(self) -> None:
        if fetch := self._fetch:
            fetch.cancel()
            await asyncio.wait([fetch])
            self._fetch, self._tried_at = None, -math.inf

    def _start_fetch(self) -> None:
        if self._fetch is None and seconds_since_boot() >= self._tried_at + _MIN_INTERVAL_SECONDS:
            self._fetch = asyncio.create_task(self._refresh())

    async def _refresh(self) -> None:
        try:
            self._keys = parse_keys(await asyncio.to_thread(self._download), ("sig",))
            self._fetched_at, self._has_failed = seconds_since_boot(), False
        except (OSError, ValueError, http.client.HTTPException) as error:
            _log.log(logging.DEBUG if self._has_failed else logging.WARNING, "cannot fetch %s: %s", self._url, error)
            self._has_failed = True
        finally:
            self._fetch, self._tried_at = None, seconds_since_boot()

    def _download(self) -> bytes:
        with self._opener.open(self._url, timeout=_TIMEOUT_SECONDS) as response:
            if response.status != 200:
                raise ValueError(f"the HTTP status is {response.status}")
            body: bytes = response.read(_MAX_BYTES + 1)
        if len(body) > _MAX_BYTES:
            raise ValueError(f"the response has more than {_MAX_BYTES} bytes")
        return body


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
