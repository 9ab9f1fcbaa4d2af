import socket
import ssl
import threading
from contextlib import suppress

import pytest
from certificates import self_signed

from chancery_sdk import tls

TOOLS = "spiffe://example.org/tools"
AGENT = "spiffe://example.org/swarm/s/t/a"


def echo(server_id, client_id=AGENT, accept=None, handshake_first=True, **options):
    """A blocking client that expects `TOOLS` sends to a server with this ID, and returns the answer."""
    server_svid, client_svid = self_signed(server_id), client_id and self_signed(client_id)
    roots = server_svid.chain[0] + (client_svid.chain[0] if client_svid else b"")
    near, far = socket.socketpair()
    near.settimeout(30)

    def serve():
        with suppress(OSError), tls.server_context(roots, server_svid, accept, **options).wrap_socket(far, server_side=True) as server:
            server.sendall(server.recv(16))

    threading.Thread(target=serve, daemon=True).start()
    with tls.client_context(roots, TOOLS, client_svid).wrap_socket(near, do_handshake_on_connect=handshake_first) as client:
        client.sendall(b"secret")
        return client.recv(16)


@pytest.mark.parametrize("handshake_first", [True, False])
def test_client_context_other_server_id_raises(handshake_first):
    assert echo(TOOLS, handshake_first=handshake_first) == b"secret"
    with pytest.raises(ssl.SSLCertVerificationError, match="the server is"):
        echo(AGENT, handshake_first=handshake_first)


def test_server_context_python_without_memfd_create_loads_the_key(monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    assert echo(TOOLS) == b"secret"


@pytest.mark.parametrize(("client_id", "accept"), [(None, AGENT.__eq__), (TOOLS, AGENT.__eq__), (None, None), ("https://no.svid", None)])
def test_server_context_other_client_gets_no_answer(client_id, accept):
    assert echo(TOOLS, AGENT, accept) == b"secret"
    answer = b""
    with suppress(OSError):
        answer = echo(TOOLS, client_id, accept)
    assert answer == b""


def test_server_context_allow_anonymous_admits_client_without_certificate():
    assert echo(TOOLS, None, allow_anonymous=True) == b"secret"
    with pytest.raises(TypeError, match="only one of them"):
        tls.server_context(b"", self_signed(TOOLS), AGENT.__eq__, allow_anonymous=True)


@pytest.mark.parametrize("accept", [set(), "", {AGENT}, AGENT])
def test_server_context_accept_is_no_function_raises(accept):
    with pytest.raises(TypeError, match="must be a function"):
        tls.server_context(b"", self_signed(TOOLS), accept)


def test_server_context_async_accept_admits_nobody():
    async def refuse(_):
        return False

    with pytest.raises(TypeError, match="async"):
        tls.server_context(b"", self_signed(TOOLS), refuse)


def test_contexts_with_functions_follow_new_svids_and_roots():
    def connect():
        near, far = socket.socketpair()
        near.settimeout(30)

        def serve():
            with suppress(OSError), server.wrap_socket(far, server_side=True) as connection:
                connection.sendall(b"ok")

        threading.Thread(target=serve, daemon=True).start()
        with suppress(OSError), client.wrap_socket(near) as connection:
            return connection.recv(2) == b"ok" and connection.selected_alpn_protocol() == "h2"
        return False

    svids = {name: self_signed(name) for name in (TOOLS, AGENT)}
    roots = {name: svid.chain[0] for name, svid in svids.items()}
    client = tls.client_context(lambda: roots[TOOLS], TOOLS, lambda: svids[AGENT])
    server = tls.server_context(lambda: roots[AGENT], lambda: svids[TOOLS], AGENT.__eq__)
    for context in (client, server):
        context.set_alpn_protocols(["h2"])
    assert connect()
    for name, old in list(svids.items()):
        new = self_signed(name)
        roots[name] = new.chain[0]
        assert svids[name] is old and not connect(), "the removed root is still trusted"
        svids[name] = new
        assert connect()
