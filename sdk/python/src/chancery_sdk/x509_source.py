"""The X.509-SVID of this process, from the Workload API."""

import ssl
from abc import ABC, abstractmethod
from collections.abc import Callable

from cryptography.hazmat.primitives.serialization import load_der_private_key

from . import _messages, tls
from .errors import ConfigurationError
from .locks import Locks, WatcherWithLocks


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
        """Returns a context for mutual TLS with `server_id`. It keeps the present SVID, so get one for each connection."""
        return tls.client_context(self.roots, server_id, self.svid, locks=self._peer_locks())

    def server_context(self, accept: Callable[[str], bool] | None = None) -> ssl.SSLContext:
        """Returns a context as `tls.server_context` does. Each handshake uses the newest SVID and roots."""
        svid = self.svid
        current = listener = tls.server_context(self.roots, svid, accept, locks=self._peer_locks())

        def choose(connection: ssl.SSLObject | ssl.SSLSocket, _name: str | None, _listener: object) -> None:
            nonlocal svid, current
            if svid is not self.svid:
                svid, current = self.svid, tls.server_context(self.roots, self.svid, accept, locks=self._peer_locks())
            connection.context = current

        listener.sni_callback = choose
        return listener

    @abstractmethod
    def _require(self) -> tuple[str, tls.Svid, bytes]:
        """Returns the SPIFFE ID, the SVID and the roots."""

    def _peer_locks(self) -> Locks | None:
        return None


class X509Source(WatcherWithLocks[_messages.X509SVIDResponse], SvidHolder):
    """Keeps the current X.509-SVID and the roots of its trust domain. Use it with `async with`.

    `spiffe_id` chooses one of the identities of this process. The default is its first. Its TLS contexts refuse locked
    and rekeyed peers.
    """

    def __init__(self, spiffe_id: str | None = None, *, socket: str | None = None) -> None:
        super().__init__("/SpiffeWorkloadAPI/FetchX509SVID", _messages.X509SVIDRequest(), _messages.X509SVIDResponse, socket)
        self._spiffe_id = spiffe_id
        self._current: tuple[str, tls.Svid, bytes] | None = None

    def _peer_locks(self) -> Locks:
        return self.locks

    def _require(self) -> tuple[str, tls.Svid, bytes]:
        if self._current is None:
            raise ConfigurationError("there is no X.509-SVID yet; use the X509Source or Minter with `async with`")
        return self._current

    def _apply(self, message: _messages.X509SVIDResponse) -> None:
        for svid in message.svids:
            if self._spiffe_id in (None, svid.spiffe_id):
                key = load_der_private_key(svid.x509_svid_key, None)
                self._current = (svid.spiffe_id, tls.Svid(split_der(svid.x509_svid), key), svid.bundle)
                self._spiffe_id = svid.spiffe_id
                self._set_ready()
                return
        self._problem = f"the agent has no SVID {self._spiffe_id} for this process; create a registration entry"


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
