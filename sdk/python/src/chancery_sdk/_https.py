"""Blocking HTTPS requests that follow no redirects."""

import http.client
import ipaddress
import os
import socket
import ssl
import urllib.request
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from .errors import ConfigurationError

TIMEOUT_SECONDS = 5
# What a request raises if it gets no complete response.
REQUEST_ERRORS = (OSError, ValueError, http.client.HTTPException)
_MAX_BYTES = 1 << 20
_MAX_FAILED_ADDRESSES = 64


class HttpsClient:
    """Calls one URL, with requests that are safe to repeat. `ca_file` replaces the system's CAs.

    The name may point to several servers. If one hangs or answers with an error of its own, the request goes to the next.
    """

    def __init__(self, url: str, ca_file: str | os.PathLike[str] | None, max_bytes: int = _MAX_BYTES) -> None:
        try:
            self._context = ssl.create_default_context(cafile=ca_file)
        except OSError as error:
            raise ConfigurationError(f"cannot read the issuer's CA certificates from {ca_file}: {error}") from error
        self.url = url
        self._max_bytes = max_bytes
        parts = urlsplit(url)
        is_direct = _is_loopback(parts.hostname or "") or urllib.request.proxy_bypass(parts.netloc)
        self._proxy = None if is_direct else urllib.request.getproxies().get("https")
        # The addresses whose last request has failed, the latest failure last.
        self._failed: tuple[_Address, ...] = ()

    def send(self, form: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        """Returns the status and the body of a GET, or with `form` of a POST."""
        request = urllib.request.Request(self.url, form, headers or {})
        if self._proxy:
            return self._send(request, urllib.request.HTTPSHandler(context=self._context), urllib.request.ProxyHandler({"https": self._proxy}))
        refusal, errors = None, []
        for address in self._addresses():
            others = tuple(other for other in self._failed if other != address)[-_MAX_FAILED_ADDRESSES:]
            try:
                status, body = self._send(request, _AddressHandler(address, self._context))
                if status < 500:
                    self._failed = others
                    return status, body
                refusal = status, body
            except REQUEST_ERRORS as error:
                errors.append(error)
            self._failed = (*others, address)
        if refusal:
            return refusal
        # A wrong certificate says more than an address without a server.
        raise max(errors, key=lambda error: isinstance(getattr(error, "reason", None), ssl.SSLError))

    def _addresses(self) -> list[_Address]:
        """Those that have failed come last."""
        parts, failed = urlsplit(self.url), self._failed
        found = socket.getaddrinfo(parts.hostname, parts.port or http.client.HTTPS_PORT, type=socket.SOCK_STREAM)
        addresses = dict.fromkeys(_Address(family, address) for family, *_, address in found)
        return sorted(addresses, key=lambda address: failed.index(address) if address in failed else -1)

    def _send(self, request: urllib.request.Request, *handlers: urllib.request.BaseHandler) -> tuple[int, bytes]:
        # Without further handlers it follows no redirect and knows only HTTPS.
        opener = urllib.request.OpenerDirector()
        for handler in handlers:
            opener.add_handler(handler)
        with opener.open(request, timeout=TIMEOUT_SECONDS) as response:
            body = response.read(self._max_bytes + 1)
        if len(body) > self._max_bytes:
            raise ValueError(f"the response has more than {self._max_bytes} bytes")
        return response.status, body


class _Address(NamedTuple):
    family: socket.AddressFamily
    socket_address: tuple[Any, ...]


class _AddressHandler(urllib.request.HTTPSHandler):
    """Sends requests to one address of their host."""

    def __init__(self, address: _Address, tls: ssl.SSLContext) -> None:
        super().__init__(context=tls)
        self._new_connection = partial(_AddressConnection, address, tls)

    def https_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(self._new_connection, req)


class _AddressConnection(http.client.HTTPSConnection):
    def __init__(self, address: _Address, tls: ssl.SSLContext, host: str, **options: Any) -> None:
        super().__init__(host, context=tls, **options)
        self._address, self._tls = address, tls

    def connect(self) -> None:
        with socket.socket(self._address.family) as plain:
            plain.settimeout(self.timeout)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.connect(self._address.socket_address)
            self.sock = self._tls.wrap_socket(plain, server_hostname=self.host)


def issuer_ca_file(ca_file: str | os.PathLike[str] | None) -> str | os.PathLike[str] | None:
    return ca_file or os.environ.get("CHANCERY_ISSUER_CA_FILE") or None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
