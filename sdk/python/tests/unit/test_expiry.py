"""Open TLS connections at the expiry of the client's SVID. The library's clock moves, and that of OpenSSL does not."""

import asyncio
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest
from certificates import self_signed

from chancery_sdk import tls

ORDERS, SHOP = "spiffe://example.org/orders", "spiffe://example.org/shop"
OWN, DAY = self_signed(ORDERS), 86400
EXPIRED = "the SVID of .*/shop has expired"


@pytest.fixture
def scene(monkeypatch):
    """The client's first SVID expires after a day. Each SVID has a new root."""
    scene, start = SimpleNamespace(svid=self_signed(SHOP), days=0), time.time()
    monkeypatch.setattr(time, "time", lambda: start + scene.days * DAY)
    scene.server = tls.server_context(lambda: scene.svid.chain[0], OWN)
    scene.client = tls.client_context(OWN.chain[0], ORDERS, lambda: scene.svid)
    scene.other_client = tls.client_context(OWN.chain[0], ORDERS, scene.svid)  # Like Go's, it cannot send another SVID.
    return scene


def connect(client_context, server_context):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = client_context.wrap_bio(down, up), server_context.wrap_bio(up, down, server_side=True)
    for side in (client, server, client, server):
        receive(side)
    return client, server, up


def receive(side):
    with suppress(ssl.SSLWantReadError):
        return side.read()


def exchange(client, server):
    client.write(b"request")
    assert server.read() == b"request"
    server.write(b"response")
    assert client.read() == b"response"


def test_read_after_expiry_of_client_that_cannot_renew_raises(scene):
    client, server, _ = connect(scene.other_client, scene.server)
    for scene.days, expires_soon in ((0.3, False), (0.4, True), (0.99, True)):
        exchange(client, server)
        assert tls.expires_soon(server) == expires_soon
    scene.days = 1.01
    client.write(b"request")
    with pytest.raises(ssl.SSLCertVerificationError, match=EXPIRED):
        server.read()


def test_write_after_expiry_finishes_a_slow_response_but_no_stream(scene):
    client, server, _ = connect(scene.other_client, scene.server)
    scene.days = 2
    server.write(b"response")
    assert client.read() == b"response"
    scene.days += 11 / DAY
    with pytest.raises(ssl.SSLCertVerificationError, match=EXPIRED):
        server.write(b"more")


def test_transfers_with_renewed_svids_continue(scene):
    client, server, _ = connect(scene.client, scene.server)
    for days in (3, 9, 27):
        scene.days = days / 3 * 0.9
        exchange(client, server)  # The client has not renewed yet.
        assert receive(server) is None
        scene.svid, scene.days = self_signed(SHOP, days), days / 3 * 0.99
        exchange(client, server)
        scene.days = days / 3 * 1.01
        exchange(client, server)
        assert server.getpeercert(binary_form=True) == scene.svid.chain[0] and not tls.expires_soon(server)


def test_transfers_after_expiry_without_new_svid_pass_nothing(scene):
    client, server, _ = connect(scene.client, scene.server)
    scene.days = 1.01
    server.write(b"response")
    assert client.read() == b"response"
    scene.days = 1.02
    for _ in range(3):
        client.write(b"request")
        assert receive(server) is None
        with pytest.raises(ssl.SSLWantReadError):
            server.write(b"secret")
        assert receive(client) is None
    client.write(bytes(5 << 20))
    with pytest.raises(ssl.SSLCertVerificationError, match=EXPIRED):
        server.read()


def test_read_new_svid_with_another_id_raises(scene):
    client, server, _ = connect(scene.client, scene.server)
    scene.svid, scene.days = self_signed(f"{SHOP}2", 9), 0.9
    exchange(client, server)
    with pytest.raises(ssl.SSLCertVerificationError, match="another SPIFFE ID"):
        server.read()


def test_read_new_svid_counts_only_after_the_proof_of_its_key(scene):
    client, server, up = connect(scene.client, scene.server)
    first, scene.svid, scene.days = scene.svid, self_signed(SHOP, 9), 1.01
    client.write(b"request")
    assert receive(server) is None and receive(client) is None
    answer = up.read()
    for byte in answer[:-1]:
        up.write(bytes([byte]))
        assert receive(server) is None and server.getpeercert(binary_form=True) == first.chain[0]
    up.write(answer[-1:])
    rest = bytearray(9)
    assert (server.read(3), server.pending(), server.read(0, rest), rest[:4]) == (b"req", 4, 4, b"uest")


def test_blocking_server_after_expiry_raises(scene):
    with (
        scene.server.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as listener,
        ThreadPoolExecutor() as threads,
        socket.create_connection(listener.getsockname(), timeout=60) as plain,
    ):
        accepting = threads.submit(listener.accept)
        client, (server, _) = scene.client.wrap_socket(plain), accepting.result()
    with client, server:
        exchange(client, server)
        scene.days = 1.01
        client.sendall(b"request")
        server.sendall(b"response")
        scene.days = 1.02
        for transfer in (lambda: server.recv(16), lambda: server.sendall(b"more")):
            with pytest.raises(ssl.SSLCertVerificationError, match=EXPIRED):
                transfer()


@pytest.mark.anyio
async def test_asyncio_connection_that_was_idle_at_the_expiry_continues(scene):
    accepted = asyncio.Queue()
    listener = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", ssl=scene.server)
    async with asyncio.timeout(60):
        client_reader, client = await asyncio.open_connection(*listener.sockets[0].getsockname(), ssl=scene.client)
        server_reader, server = await accepted.get()
        listener.close()
        request = bytes(range(256)) * 1000
        scene.svid, scene.days = self_signed(SHOP, 3), 1.01
        client.write(request)
        assert await server_reader.readexactly(len(request)) == request
        scene.svid = self_signed(SHOP, 9)
        for scene.days in (3.1, 3.2):
            server.write(b"event")
            assert await client_reader.readexactly(5) == b"event"
        # The client's answer to the request for its SVID arrives after the server has begun to close.
        scene.days = 8
        server.write(request * 40)
        server.close()
        assert await client_reader.read() == request * 40
        client.close()
