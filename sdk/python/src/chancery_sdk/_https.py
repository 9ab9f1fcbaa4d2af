"""Blocking HTTPS requests that follow no redirects."""

import http.client
import ipaddress
import os
import ssl
import urllib.request
from urllib.parse import urlsplit

from .errors import ConfigurationError

TIMEOUT_SECONDS = 5
# What a request raises if it gets no complete response.
REQUEST_ERRORS = (OSError, ValueError, http.client.HTTPException)
_MAX_BYTES = 1 << 20


class HttpsClient:
    """Calls one URL. `ca_file` replaces the system's CAs."""

    def __init__(self, url: str, ca_file: str | os.PathLike[str] | None, max_bytes: int = _MAX_BYTES) -> None:
        try:
            context = ssl.create_default_context(cafile=ca_file)
        except OSError as error:
            raise ConfigurationError(f"cannot read the issuer's CA certificates from {ca_file}: {error}") from error
        self.url = url
        self._max_bytes = max_bytes
        # Without further handlers it follows no redirect and knows only HTTPS.
        self._opener = urllib.request.OpenerDirector()
        self._opener.add_handler(urllib.request.HTTPSHandler(context=context))
        if not _is_loopback(urlsplit(url).hostname or ""):
            self._opener.add_handler(urllib.request.ProxyHandler())

    def send(self, form: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        """Returns the status and the body of a GET, or with `form` of a POST."""
        with self._opener.open(urllib.request.Request(self.url, form, headers or {}), timeout=TIMEOUT_SECONDS) as response:
            body = response.read(self._max_bytes + 1)
        if len(body) > self._max_bytes:
            raise ValueError(f"the response has more than {self._max_bytes} bytes")
        return response.status, body


def issuer_ca_file(ca_file: str | os.PathLike[str] | None) -> str | os.PathLike[str] | None:
    return ca_file or os.environ.get("CHANCERY_ISSUER_CA_FILE") or None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
