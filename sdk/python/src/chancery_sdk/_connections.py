"""The connections of the contexts of `tls`. They check their peer in the handshake, and again for as long as they are open."""

import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Self

from cryptography import x509

from .errors import CannotVerifyError, VerificationError
from .locks import Locks

# How long a server may write after the expiry, counted from its first write. A slow response to a timely request needs it.
_LAST_RESPONSE_SECONDS = 10
# How much a client may send between the expiry of its SVID and the proof of a new one.
_MAX_HELD_BYTES = 4 << 20
_READ_BYTES = 16 << 10
# How often a server asks for a new SVID, at most, in the lifetime of the old one.
_REQUESTS_PER_LIFETIME = 30
_CLIENT_REFRESH_SECONDS = 1


def spiffe_id(certificate: x509.Certificate) -> str | None:
    """Returns the SPIFFE ID of a verified certificate, or None if it is not a workload's SVID (X509-SVID §5.2)."""
    try:
        is_ca = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError):
        return None
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return uris[0] if len(uris) == 1 and uris[0].startswith("spiffe://") and not is_ca else None


@dataclass(frozen=True)
class Peer:
    spiffe_id: str
    certificate: x509.Certificate
    expires_at: float
    lifetime: float

    @classmethod
    def parse(cls, der: bytes | None) -> Self | None:
        """Returns None unless the verified certificate is a workload's SVID."""
        if not der:
            return None
        certificate = x509.load_der_x509_certificate(der)
        found, start, end = spiffe_id(certificate), certificate.not_valid_before_utc, certificate.not_valid_after_utc
        return cls(found, certificate, end.timestamp(), (end - start).total_seconds()) if found else None

    def expires_soon(self) -> bool:
        """SVIDs are renewed after about half of their lifetime, so a healthy peer has a newer one in the last third."""
        return time.time() > self.expires_at - self.lifetime / 3


@dataclass(frozen=True)
class Rules:
    """What all connections of a context share."""

    renewed: Callable[[], ssl.SSLContext]
    """Returns a context with the current SVID and roots. A connection takes only these from it."""
    check_id: Callable[[str | None], None]
    """Raises unless a peer with this SPIFFE ID is accepted."""
    locks: Locks | None


def enforce(context: ssl.SSLContext, rules: Rules) -> None:
    """Makes the context create connections that follow the rules."""

    def with_rules(checks: type[_Connection], base: type) -> Any:
        return type(base.__name__, (checks, base), {"_rules": rules})

    is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
    context.sslobject_class = with_rules(_AsyncServer if is_server else _Client, ssl.SSLObject)
    context.sslsocket_class = with_rules(_BlockingServer if is_server else _Client, ssl.SSLSocket)


def refusal(reason: str) -> ssl.SSLCertVerificationError:
    """Event loops and HTTP clients expect only errors of `ssl` from a connection."""
    return ssl.SSLCertVerificationError(1, reason)


if TYPE_CHECKING:
    _Base = ssl.SSLSocket
else:
    _Base = object


class _Connection(_Base):
    """A mixin for `SSLObject` and `SSLSocket`. It transfers nothing before it has checked the peer, or once the peer is locked."""

    _rules: ClassVar[Rules]
    _peer: Peer | None = None
    _has_begun_handshake = False
    _has_checked_peer = False

    def do_handshake(self, *args: Any, **kwargs: Any) -> None:
        if self._has_checked_peer:
            return
        if not self._has_begun_handshake:
            self.context = self._rules.renewed()
            self._has_begun_handshake = True
        super().do_handshake(*args, **kwargs)
        self._admit(Peer.parse(self.getpeercert(binary_form=True)))
        self._has_checked_peer = True

    def read(self, *args: Any, **kwargs: Any) -> Any:
        self._before_transfer()
        result = super().read(*args, **kwargs)
        self._before_transfer()  # A blocking read may have waited since before the lock.
        return result

    def write(self, *args: Any, **kwargs: Any) -> int:
        self._before_write()
        return super().write(*args, **kwargs)

    def send(self, *args: Any, **kwargs: Any) -> int:
        self._before_write()
        return super().send(*args, **kwargs)

    def _before_write(self) -> None:
        self._before_transfer()

    def _before_transfer(self) -> None:
        # If the caller leaves out the handshake, OpenSSL would complete it in the first transfer.
        self.do_handshake()
        # Only a known lock or rekey ends an open connection, not a doubt.
        self._check_locks(self._peer, CannotVerifyError)

    def _admit(self, peer: Peer | None, *tolerated: type[VerificationError]) -> None:
        self._check_locks(peer, *tolerated)
        self._rules.check_id(peer.spiffe_id if peer else None)
        self._peer = peer

    def _check_locks(self, peer: Peer | None, *tolerated: type[VerificationError]) -> None:
        if self._rules.locks and peer:
            try:
                with suppress(*tolerated):
                    self._rules.locks.check_certificate(peer.spiffe_id, peer.certificate)
            except VerificationError as error:
                raise refusal(str(error)) from error

    def _refresh(self) -> None:
        """Takes the current SVID and roots for the next authentication. If there are none, it keeps the old ones."""
        with suppress(ssl.SSLError):
            if (context := self._rules.renewed()) is not self.context:
                self.context = context


class _Client(_Connection):
    """Answers the server's requests for an SVID with the current one. OpenSSL sends the answer during a read.

    It does not end at the expiry of the server's SVID. TLS cannot renew that one, so the calls of every pool would fail.
    """

    _refreshed_at = 0.0

    def read(self, *args: Any, **kwargs: Any) -> Any:
        if self._has_checked_peer and abs(time.time() - self._refreshed_at) > _CLIENT_REFRESH_SECONDS:
            self._refreshed_at = time.time()
            self._refresh()
        return super().read(*args, **kwargs)


class _Server(_Connection):
    """The base of the two kinds of servers. Both end at the expiry of the client's SVID."""

    _writes_until: float | None = None

    def _expired_peer(self) -> Peer | None:
        return self._peer if self._peer and time.time() > self._peer.expires_at else None

    def _peer_that_ends_writes(self) -> Peer | None:
        """Like `_expired_peer`, but leaves time for the last response."""
        if not (peer := self._expired_peer()):
            return None
        if self._writes_until is None:
            self._writes_until = time.time() + _LAST_RESPONSE_SECONDS
        return peer if time.time() > self._writes_until else None


class _BlockingServer(_Server):
    """Asks for no new SVID. It might never read the answer, and closing a socket with unread data drops the rest of a response."""

    def read(self, *args: Any, **kwargs: Any) -> Any:
        result = super().read(*args, **kwargs)
        if result and (peer := self._expired_peer()):
            raise _expired(peer)
        return result

    def _before_write(self) -> None:
        super()._before_write()
        if peer := self._peer_that_ends_writes():
            raise _expired(peer)


class _AsyncServer(_Server):
    """Asks the client for its new SVID (RFC 8446 §4.6.2), so that the connection can continue.

    After the expiry, transfers wait for that SVID. They fail if the client does not support the request.
    """

    _asked_at: float | None = None
    # What the client has sent after the expiry.
    _held: bytearray
    # The results of `getpeercert`. While an answer arrives, OpenSSL has a certificate whose key is not proven yet.
    _accepted: dict[bool, Any] | None = None

    def getpeercert(self, binary_form: bool = False) -> Any:
        return self._accepted[bool(binary_form)] if self._accepted else super().getpeercert(binary_form)

    def pending(self) -> int:
        """uvloop reads only while this is positive, or encrypted data is waiting."""
        return super().pending() + (len(self._held) if self._has_checked_peer and not self._expired_peer() else 0)

    def read(self, len: int = 1024, buffer: Any = None) -> Any:
        self._before_transfer()
        self._ask_before_expiry()
        if not self._hold_until_renewal():
            return b"" if buffer is None else 0
        if not self._held:
            return self._receive(len, buffer)
        self._before_transfer()
        return _take(self._held, len, buffer)

    def _before_write(self) -> None:
        super()._before_write()
        self._ask_before_expiry()
        if peer := self._peer_that_ends_writes():
            self._ask_after_expiry(peer)
            raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "waiting for the client's new SVID")

    def _admit(self, peer: Peer | None, *tolerated: type[VerificationError]) -> None:
        super()._admit(peer, *tolerated)
        if not self._accepted:
            self._held = bytearray()
        self._accepted = {False: super().getpeercert(), True: super().getpeercert(binary_form=True)}
        self._asked_at = self._writes_until = None

    def _hold_until_renewal(self) -> bool:
        """Returns true once the client has a valid SVID, and false if it has closed the connection instead."""
        try:
            while peer := self._expired_peer():
                data = self._receive(_READ_BYTES, None)
                if not data:
                    return not self._expired_peer()
                self._held += data
                if self._expired_peer():
                    if len(self._held) > _MAX_HELD_BYTES:
                        raise _expired(peer)
                    self._ask_after_expiry(peer)
        except ssl.SSLWantReadError:
            if self._expired_peer():
                raise
        return True

    def _receive(self, size: int, buffer: Any) -> Any:
        try:
            return super().read(size, buffer)
        finally:
            if self._asked_at is not None:
                self._accept_answer()

    def _accept_answer(self) -> None:
        try:
            der = super().getpeercert(binary_form=True)
        except ValueError:  # The answer is not complete, or OpenSSL has refused it.
            return
        if self._peer and der != self.getpeercert(binary_form=True):
            peer = Peer.parse(der)
            if peer is None or peer.spiffe_id != self._peer.spiffe_id:
                raise refusal(f"the client {self._peer.spiffe_id} has renewed its connection with another SPIFFE ID, or none")
            self._admit(peer, CannotVerifyError)

    def _ask_before_expiry(self) -> None:
        peer = self._peer
        if peer and peer.expires_soon() and not self._expired_peer():
            pause = peer.lifetime / _REQUESTS_PER_LIFETIME
            if self._asked_at is None or time.time() > self._asked_at + pause:
                self._ask()

    def _ask_after_expiry(self, peer: Peer) -> None:
        if not self._ask():
            raise _expired(peer)

    def _ask(self) -> bool:
        """Returns false if the client does not support the request."""
        self._asked_at = time.time()
        self._refresh()
        try:
            self.verify_client_post_handshake()
        except ssl.SSLError as error:
            return error.reason != "EXTENSION_NOT_RECEIVED"  # Other errors mean that an answer is still pending.
        super(_Connection, self).do_handshake()  # Sends the request.
        return True


def _expired(peer: Peer) -> ssl.SSLCertVerificationError:
    return refusal(f"the SVID of {peer.spiffe_id} has expired; the client must connect again with a new one")


def _take(held: bytearray, size: int, buffer: Any) -> bytes | int:
    """Removes the first bytes, and returns them as `SSLObject.read` does."""
    if buffer is not None and not 0 < size <= len(buffer):
        size = len(buffer)
    data = bytes(held[:size])
    del held[:size]
    if buffer is None:
        return data
    memoryview(buffer).cast("B")[: len(data)] = data
    return len(data)
