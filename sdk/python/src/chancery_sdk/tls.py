"""TLS with X.509-SVIDs for Python's `ssl` module: a peer is known by its SPIFFE ID, not by a host name."""

import ctypes
import inspect
import os
import ssl
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from .errors import CannotVerifyError, ChanceryError, VerificationError
from .locks import Locks

_MFD_CLOEXEC = 1


@dataclass(frozen=True)
class Svid:
    """An X.509-SVID with its key. `chain` has DER certificates, the leaf first."""

    chain: Sequence[bytes] = field(repr=False)
    key: PrivateKeyTypes = field(repr=False)


type Current[T] = T | Callable[[], T]
"""A value, or a function that returns the current one. Each handshake calls the function, so the context never expires."""


def client_context(roots: Current[bytes], server_id: str, svid: Current[Svid] | None = None, *, locks: Locks | None = None) -> ssl.SSLContext:
    """Returns a context that connects only to `server_id`. `roots` is the bundle of its trust domain, in DER.

    With `locks` a connection fails once the server is locked, or if its certificate was issued before a rekey.
    """
    context = _load(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), *_current(roots, svid))
    context.check_hostname = False  # OpenSSL still verifies the chain.

    def check(found: str | None) -> None:
        if found != server_id:
            raise ssl.SSLCertVerificationError(1, f"the server is {found!r}, not {server_id!r}")

    _wrap_handshake(context, _renewal(context, roots, svid), check, locks)
    return context


def server_context(
    roots: Current[bytes],
    svid: Current[Svid],
    accept: Callable[[str], bool] | None = None,
    *,
    allow_anonymous: bool = False,
    locks: Locks | None = None,
) -> ssl.SSLContext:
    """Returns a context that admits only clients for whose SPIFFE ID `accept` returns true.

    Without `accept` it admits every client with an SVID, and the application must authorize each request. With
    `allow_anonymous` it also admits clients without one, which the application must authenticate, for example by a token.
    With `locks` a connection fails once the client is locked, or if its certificate was issued before a rekey.
    """
    if accept is not None and not callable(accept):
        raise TypeError("`accept` must be a function of the client's SPIFFE ID, such as `lambda caller: caller in allowed`")
    if accept is not None and allow_anonymous:
        raise TypeError("with `allow_anonymous`, a client could avoid `accept` by sending no certificate; pass only one of them")
    if inspect.iscoroutinefunction(accept):
        raise TypeError("`accept` runs during the handshake, and cannot be async")
    context = _load(_ServerContext(ssl.PROTOCOL_TLS_SERVER), *_current(roots, svid))
    context.verify_mode = ssl.CERT_OPTIONAL if allow_anonymous else ssl.CERT_REQUIRED
    context.num_tickets = 0  # A resumed session would skip the check against the newest roots.

    def check(found: str | None) -> None:
        if found is None:
            if not allow_anonymous:
                raise ssl.SSLCertVerificationError(1, "the client's certificate is not the SVID of a workload")
        elif accept is not None and (inspect.isawaitable(verdict := accept(found)) or not verdict):
            raise ssl.SSLCertVerificationError(1, f"the client {found!r} is not accepted")

    _wrap_handshake(context, _renewal(context, roots, svid), check, locks)
    return context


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
class _Peer:
    spiffe_id: str
    certificate: x509.Certificate


def _peer(der: bytes | None) -> _Peer | None:
    """Returns None unless the verified certificate is a workload's SVID."""
    if not der:
        return None
    certificate = x509.load_der_x509_certificate(der)
    found = spiffe_id(certificate)
    return _Peer(found, certificate) if found else None


class _ServerContext(ssl.SSLContext):
    """Remembers its ALPN protocols: OpenSSL takes those of a server from the context that has the certificate."""

    alpn_protocols: tuple[str, ...] = ()

    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        self.alpn_protocols = tuple(alpn_protocols)
        super().set_alpn_protocols(self.alpn_protocols)


def _current(roots: Current[bytes], svid: Current[Svid] | None) -> tuple[bytes, Svid | None]:
    return roots() if callable(roots) else roots, svid() if callable(svid) else svid


def _renewal(context: ssl.SSLContext, roots: Current[bytes], svid: Current[Svid] | None) -> Callable[[], ssl.SSLContext]:
    """Returns a function that returns a context with the current roots and SVID. OpenSSL cannot remove roots from one."""
    if not (callable(roots) or callable(svid)):
        return lambda: context
    latest: tuple[object, ssl.SSLContext] | None = None

    def renewed() -> ssl.SSLContext:
        nonlocal latest
        try:
            own_roots, own_svid = _current(roots, svid)
        except ChanceryError as error:
            # Event loops and HTTP clients expect only errors of this kind from a handshake.
            raise ssl.SSLError(1, str(error)) from error
        protocols = context.alpn_protocols if isinstance(context, _ServerContext) else ()
        content, known = (own_roots, own_svid and list(own_svid.chain), protocols), latest
        if known is None or known[0] != content:
            new = _load(ssl.SSLContext(context.protocol), own_roots, own_svid)
            new.check_hostname = False
            new.verify_mode = context.verify_mode  # Otherwise a server's `getpeercert()` is empty.
            if protocols:
                new.set_alpn_protocols(protocols)
            known = latest = (content, new)
        return known[1]

    return renewed


def _load(context: ssl.SSLContext, roots: bytes, svid: Svid | None) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=roots)
    if svid:
        # `ssl` reads keys only from files. This one exists only in memory (Linux).
        with open(_memory_file(), "wb") as file:
            file.write(svid.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
            file.writelines(ssl.DER_cert_to_PEM_cert(der).encode() for der in svid.chain)
            file.flush()
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def _memory_file() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("svid")
    # A Python that was built for an old glibc, such as that of conda-forge, lacks the function. The system's C library has it.
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"svid", _MFD_CLOEXEC)
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"cannot create a file in memory for the SVID's key: {os.strerror(code)}")
    return descriptor


def _wrap_handshake(
    context: ssl.SSLContext, renewed: Callable[[], ssl.SSLContext], check: Callable[[str | None], None], locks: Locks | None
) -> None:
    """Gives each connection of the context the certificate and the roots of `renewed`. It keeps all other settings.

    Before the connection transfers data, it checks the locks and calls `check` with its peer's SPIFFE ID. It checks the locks
    again at each read and write, because a peer can keep a connection open for longer than any SVID lasts.
    """

    def check_locks(peer: _Peer | None, *tolerated: type[VerificationError]) -> None:
        if locks and peer:
            try:
                with suppress(*tolerated):
                    locks.check_certificate(peer.spiffe_id, peer.certificate)
            except VerificationError as error:
                raise ssl.SSLCertVerificationError(1, str(error)) from error

    def with_check(base: Any) -> Any:
        def do_handshake(self: Any, *args: Any, **kwargs: Any) -> None:
            if not self.has_begun_handshake:
                self.context, self.has_begun_handshake = renewed(), True
            base.do_handshake(self, *args, **kwargs)
            peer = self.spiffe_peer = _peer(self.getpeercert(binary_form=True))
            check_locks(peer)
            check(peer.spiffe_id if peer else None)
            self.has_checked_peer = True

        def after_handshake(name: str) -> Any:
            def method(self: Any, *args: Any, **kwargs: Any) -> Any:
                if not self.has_checked_peer:
                    self.do_handshake()
                # Only a known lock or rekey ends an open connection, not a doubt.
                check_locks(self.spiffe_peer, CannotVerifyError)
                result = getattr(base, name)(self, *args, **kwargs)
                if name == "read":  # A blocking read may have waited since before the lock.
                    check_locks(self.spiffe_peer, CannotVerifyError)
                return result

            return method

        # If the caller leaves out the handshake, OpenSSL completes it in the first of these calls.
        transfers = {name: after_handshake(name) for name in ("read", "write", "send") if hasattr(base, name)}
        state = {"has_begun_handshake": False, "has_checked_peer": False}
        return type(base.__name__, (base,), {**state, "do_handshake": do_handshake, **transfers})

    context.sslobject_class = with_check(ssl.SSLObject)  # asyncio
    context.sslsocket_class = with_check(ssl.SSLSocket)  # blocking sockets
