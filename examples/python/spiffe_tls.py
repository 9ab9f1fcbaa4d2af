"""TLS with X.509-SVIDs for Python's `ssl` module: a peer is known by its SPIFFE ID, not by a host name."""

import os
import ssl
from dataclasses import dataclass
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


@dataclass(frozen=True)
class Svid:
    """An X.509-SVID with its key."""

    chain: list[bytes]  # DER, the leaf first
    key: PrivateKeyTypes


def client_context(roots: bytes, server_id: str, svid: Svid | None = None) -> ssl.SSLContext:
    """For connections to the one server with this SPIFFE ID. `roots` is its trust domain's bundle, in DER."""

    def with_id_check(base: Any) -> Any:
        class Connection(base):
            _is_checked = False

            def do_handshake(self, *args: Any, **kwargs: Any) -> None:
                super().do_handshake(*args, **kwargs)
                found = spiffe_id(x509.load_der_x509_certificate(self.getpeercert(binary_form=True) or b""))
                if found != server_id:
                    raise ssl.SSLCertVerificationError(1, f"the server is {found!r}, not {server_id!r}")
                self._is_checked = True

        def after_check(name: str) -> Any:
            def method(self: Connection, *args: Any, **kwargs: Any) -> Any:
                if not self._is_checked:
                    self.do_handshake()
                return getattr(base, name)(self, *args, **kwargs)

            return method

        # OpenSSL would complete a handshake that the caller has left out in the first of these calls.
        for name in ("read", "write", "send"):
            if hasattr(base, name):
                setattr(Connection, name, after_check(name))
        return Connection

    context = _context(ssl.PROTOCOL_TLS_CLIENT, roots, svid)
    context.check_hostname = False  # OpenSSL still verifies the chain.
    context.sslobject_class = with_id_check(ssl.SSLObject)  # asyncio
    context.sslsocket_class = with_id_check(ssl.SSLSocket)  # blocking clients, such as urllib
    return context


def server_context(roots: bytes, svid: Svid) -> ssl.SSLContext:
    """Verifies a client's certificate if it sends one. Clients without one must prove their identity in the request."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, roots, svid)
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


def spiffe_id(certificate: x509.Certificate) -> str | None:
    """The SPIFFE ID of a verified certificate, or None if it is not a workload's SVID (X509-SVID §5.2)."""
    try:
        is_ca = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return None
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return uris[0] if len(uris) == 1 and uris[0].startswith("spiffe://") and not is_ca else None


def _context(protocol: int, roots: bytes, svid: Svid | None) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=roots)
    if svid:
        # `ssl` reads keys only from files. This one exists only in memory (Linux).
        with open(os.memfd_create("svid"), "wb") as file:
            file.write(svid.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
            file.writelines(ssl.DER_cert_to_PEM_cert(der).encode() for der in svid.chain)
            file.flush()
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context
