"""TLS with X.509-SVIDs for Python's `ssl` module: a peer is known by its SPIFFE ID, not by a host name."""

import ctypes
import inspect
import os
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from .errors import RevokedError
from .locks import Locks

_MFD_CLOEXEC = 1


@dataclass(frozen=True)
class Svid:
    """An X.509-SVID with its key. `chain` has DER certificates, the leaf first."""

    chain: Sequence[bytes] = field(repr=False)
    key: PrivateKeyTypes = field(repr=False)


def client_context(roots: bytes, server_id: str, svid: Svid | None = None, *, locks: Locks | None = None) -> ssl.SSLContext:
    """Returns a context that connects only to `server_id`. `roots` is the bundle of its trust domain, in DER.

    With `locks` the handshake fails if the server is locked, or its certificate was issued before a rekey.
    """
    context = _context(ssl.PROTOCOL_TLS_CLIENT, roots, svid)
    context.check_hostname = False  # OpenSSL still verifies the chain.

    def check(found: str | None) -> None:
        if found != server_id:
            raise ssl.SSLCertVerificationError(1, f"the server is {found!r}, not {server_id!r}")

    _check_after_handshake(context, check, locks)
    return context


def server_context(roots: bytes, svid: Svid, accept: Callable[[str], bool] | None = None, *, locks: Locks | None = None) -> ssl.SSLContext:
    """Returns a context that admits only clients for whose SPIFFE ID `accept` returns true.

    Without `accept` it verifies a client's certificate if there is one, and the application must authorize each request.
    With `locks` the handshake fails if the client is locked, or its certificate was issued before a rekey.
    """
    if inspect.iscoroutinefunction(accept):
        raise TypeError("`accept` runs during the handshake, and cannot be async")
    context = _context(ssl.PROTOCOL_TLS_SERVER, roots, svid)
    context.verify_mode = ssl.CERT_REQUIRED if accept else ssl.CERT_OPTIONAL
    context.num_tickets = 0  # A resumed session would skip the check against the newest roots.

    def check(found: str | None) -> None:
        if accept and (found is None or inspect.isawaitable(verdict := accept(found)) or not verdict):
            raise ssl.SSLCertVerificationError(1, f"the client {found!r} is not accepted")

    if accept or locks:
        _check_after_handshake(context, check, locks)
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


def _context(protocol: int, roots: bytes, svid: Svid | None) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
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


def _check_after_handshake(context: ssl.SSLContext, check: Callable[[str | None], None], locks: Locks | None) -> None:
    """Makes each connection of the context check the locks and call `check` with its peer's SPIFFE ID before it transfers data."""

    def check_peer(certificate: x509.Certificate | None) -> None:
        found = spiffe_id(certificate) if certificate else None
        if locks and certificate and found:
            try:
                locks.check_certificate(found, certificate)
            except RevokedError as error:
                raise ssl.SSLCertVerificationError(1, str(error)) from error
        check(found)

    def with_check(base: Any) -> Any:
        def do_handshake(self: Any, *args: Any, **kwargs: Any) -> None:
            base.do_handshake(self, *args, **kwargs)
            der = self.getpeercert(binary_form=True)
            check_peer(x509.load_der_x509_certificate(der) if der else None)
            self.has_checked_peer = True

        def after_handshake(name: str) -> Any:
            def method(self: Any, *args: Any, **kwargs: Any) -> Any:
                if not self.has_checked_peer:
                    self.do_handshake()
                return getattr(base, name)(self, *args, **kwargs)

            return method

        # If the caller leaves out the handshake, OpenSSL completes it in the first of these calls.
        transfers = {name: after_handshake(name) for name in ("read", "write", "send") if hasattr(base, name)}
        return type(base.__name__, (base,), {"has_checked_peer": False, "do_handshake": do_handshake, **transfers})

    context.sslobject_class = with_check(ssl.SSLObject)  # asyncio
    context.sslsocket_class = with_check(ssl.SSLSocket)  # blocking sockets
