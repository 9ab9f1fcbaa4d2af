"""Tests of examples/python that need no cluster. The integration test `swarms::examples` runs them."""

import datetime
import socket
import ssl
import threading
import time
import types
import unittest
from contextlib import suppress
from typing import Any
from unittest import mock

import spiffe_tls
import tool_server
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from protos import swarm

TOOLS = "spiffe://example.org/tools"
PREFIX = "spiffe://example.org/swarm/s"
ISSUERS = "https://oidc.test/swarms/"


def self_signed(spiffe_id: str) -> spiffe_tls.Svid:
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name, day = x509.Name.from_rfc4514_string("O=test"), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(spiffe_id)]), critical=False)
    return spiffe_tls.Svid([builder.sign(key, hashes.SHA256()).public_bytes(Encoding.DER)], key)


def echo(server_id: str, *, handshake_first: bool) -> bytes:
    """A blocking client that expects the ID `TOOLS` sends to a server with this ID, and returns the answer."""
    svid = self_signed(server_id)
    near, far = socket.socketpair()
    near.settimeout(30)

    def serve() -> None:
        with suppress(OSError), spiffe_tls.server_context(svid.chain[0], svid).wrap_socket(far, server_side=True) as server:
            server.sendall(server.recv(16))

    threading.Thread(target=serve, daemon=True).start()
    tls = spiffe_tls.client_context(svid.chain[0], TOOLS)
    with tls.wrap_socket(near, do_handshake_on_connect=handshake_first) as client:
        client.sendall(b"secret")
        return client.recv(16)


class TlsTest(unittest.TestCase):
    def test_client_context_blocking_client_checks_the_id(self) -> None:
        for handshake_first in (True, False):
            self.assertEqual(echo(TOOLS, handshake_first=handshake_first), b"secret")
            with self.assertRaisesRegex(ssl.SSLCertVerificationError, "the server is"):
                echo(f"{PREFIX}/t/a", handshake_first=handshake_first)


class ToolServerTest(unittest.TestCase):
    def start(self, issuer: str | None = None) -> None:
        source: Any = types.SimpleNamespace(trust_domain="example.org")
        self.server = tool_server.ToolServer(source, "https://tools.test", PREFIX, issuer)

    def receive(self, **fields: Any) -> None:
        self.server._revocations.apply(swarm.WatchRevocationsResponse(current=True, issuer_prefix=ISSUERS, **fields))

    def status(self, issuer: str | None = f"{ISSUERS}s") -> int:
        caller = tool_server.Caller(f"{PREFIX}/t/a", "wit", "jti", [], issuer, "s")
        return self.server._authorize(caller, "/whoami")[0]

    def test_authorize_without_recent_confirmation_refuses(self) -> None:
        self.start()
        self.receive(stale=True)
        self.assertEqual(self.status(), 503)
        self.receive()
        self.assertEqual(self.status(), 200)
        later = tool_server.seconds_since_boot() + tool_server.SILENCE_SECONDS
        with mock.patch("tool_server.seconds_since_boot", return_value=later):
            self.assertEqual(self.status(), 503)

    def test_authorize_other_issuer_refuses(self) -> None:
        other = "https://department.test/swarms/s"
        self.start()
        self.receive()
        self.assertEqual([self.status(), self.status(other), self.status(None)], [200, 403, 403])
        self.start(other)
        self.receive()
        self.assertEqual([self.status(), self.status(other)], [403, 200])

    def test_authorize_after_a_withdrawal_accepts(self) -> None:
        self.start()
        self.receive(revocations=[swarm.Revocation(id=f"{PREFIX}/t", until=int(time.time()) + 600)])
        self.assertEqual(self.status(), 403)
        self.receive(withdrawals=[swarm.Withdrawal(id=f"{PREFIX}/t")])
        self.assertEqual(self.status(), 200)


if __name__ == "__main__":
    unittest.main()
