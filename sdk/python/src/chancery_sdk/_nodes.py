"""Calls the service `chancery.swarm.v1.Minter` on the nodes of a cluster, with failover and pushback."""

import asyncio
import os
import random
import time
from collections import Counter
from collections.abc import Callable, Sequence

from google.protobuf.message import Message

from . import tls
from ._grpc import Connection, unavailable
from ._proofs import MINTER_SERVICE
from .errors import ConfigurationError, LimitReachedError, UnavailableError
from .x509_source import X509Source

_ATTEMPT_SECONDS = 5.0
# `Revoke` waits up to 6.25 s for a node that is unreachable.
_REVOKE_ATTEMPT_SECONDS = 10.0
# How long other nodes are preferred after one has failed.
_AVOID_SECONDS = 2.0
_AVOID_AFTER_TIMEOUT_SECONDS = 30.0
_MIN_PAUSE_SECONDS = 0.05
_MAX_CALLS = 32


class Nodes:
    """Spreads calls over the nodes. Agents need no client certificate, because their requests contain a proof."""

    def __init__(self, servers: Sequence[str] | None, source: X509Source, retry_seconds: float, *, with_certificate: bool) -> None:
        self.retries: Counter[str] = Counter()
        self._source = source
        self._retry_seconds = retry_seconds
        self._nodes = [_Node(host, port, source, with_certificate) for host, port in parse_servers(servers)]
        self._slots = asyncio.Semaphore(_MAX_CALLS)
        self._is_closed = False

    @property
    def server_id(self) -> str:
        return f"spiffe://{self._source.trust_domain}/spire/server"

    async def call[Response: Message](self, method: str, request: Callable[[], Message], response_type: type[Response]) -> Response:
        """Returns the response or raises the last error. Each attempt calls `request`, because a proof works once."""
        deadline = time.monotonic() + self._retry_seconds
        while True:
            try:
                async with self._slots:
                    return await self._attempt(method, request(), response_type)
            except LimitReachedError as error:
                if error.retry_after is None or time.monotonic() + error.retry_after > deadline:
                    raise
                self.retries["pushback"] += 1
                pause = max(error.retry_after, _MIN_PAUSE_SECONDS)
            except UnavailableError:
                now = time.monotonic()
                if now > deadline:
                    raise
                self.retries["failover"] += 1
                have_all_failed = all(node.next_use > now for node in self._nodes)
                pause = _MIN_PAUSE_SECONDS * (5 if have_all_failed else 1)
            await asyncio.sleep(pause * random.uniform(1, 1.2))

    def close(self) -> None:
        self._is_closed = True
        for node in self._nodes:
            node.disconnect()

    async def _attempt[Response: Message](self, method: str, request: Message, response_type: type[Response]) -> Response:
        if self._is_closed:
            raise ConfigurationError("the Minter is closed; use it and its agents inside its `async with` block")
        now = time.monotonic()
        # If all nodes have failed lately, any of them can be the first to recover.
        node = min(self._nodes, key=lambda node: node.next_use)
        if node.next_use > now:
            node = random.choice(self._nodes)
        node.next_use = max(node.next_use, now)
        seconds = _REVOKE_ATTEMPT_SECONDS if method == "Revoke" else _ATTEMPT_SECONDS
        try:
            async with asyncio.timeout(seconds):
                connection = await node.connect(self.server_id)
                response = await connection.unary(f"{MINTER_SERVICE}/{method}", request, response_type)
        except TimeoutError:
            node.disconnect()
            node.next_use = time.monotonic() + _AVOID_AFTER_TIMEOUT_SECONDS
            raise unavailable(f"{node.host}:{node.port} did not answer within {seconds:.0f} s") from None
        except UnavailableError:
            node.next_use = time.monotonic() + _AVOID_SECONDS
            raise
        finally:
            if self._is_closed:
                node.disconnect()
        node.next_use = min(node.next_use, time.monotonic())
        return response


def parse_servers(servers: Sequence[str] | None) -> list[tuple[str, int]]:
    if servers is None:
        servers = os.environ.get("CHANCERY_SERVERS", "")
    addresses = []
    for server in filter(None, map(str.strip, servers.split(",") if isinstance(servers, str) else servers)):
        host, _, port = server.rpartition(":")
        if not (host.strip("[]") and port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) < 65536):
            raise ConfigurationError(f"the server address {server!r} is not HOST:PORT")
        addresses.append((host.strip("[]"), int(port)))
    if not addresses:
        raise ConfigurationError("set CHANCERY_SERVERS to the nodes' addresses, for example node-1:8081,node-2:8081")
    return addresses


class _Node:
    """The connection to one node."""

    def __init__(self, host: str, port: int, source: X509Source, with_certificate: bool) -> None:
        self.host = host
        self.port = port
        # The node with the earliest time gets the next call.
        self.next_use = 0.0
        self._source = source
        self._with_certificate = with_certificate
        self._lock = asyncio.Lock()
        self._connection: Connection | None = None
        self._svid: tls.Svid | None = None

    async def connect(self, server_id: str) -> Connection:
        """Connects again after each update of the SVID or the roots."""
        async with self._lock:
            if not (self._connection and self._connection.is_open and self._svid is self._source.svid):
                self.disconnect()
                self._svid = self._source.svid
                context = tls.client_context(self._source.roots, server_id, self._svid if self._with_certificate else None)
                context.set_alpn_protocols(["h2"])
                self._connection = await Connection.open_tls(self.host, self.port, context)
            return self._connection

    def disconnect(self) -> None:
        if self._connection:
            self._connection.drain()
            self._connection = None
