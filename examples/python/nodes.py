"""Calls the service `chancery.swarm.v1.Minter` on the nodes of a cluster, with failover and pushback.

It uses grpclib: grpcio accepts a server only by its host name, and the nodes have only a SPIFFE ID.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

from grpclib.client import Channel
from grpclib.const import Cardinality, Status
from grpclib.exceptions import GRPCError, StreamTerminatedError

import spiffe_tls
from workload_api import X509Source

MINTER = "/chancery.swarm.v1.Minter"
CALL_SECONDS = 5
RETRY_SECONDS = 20
# How long other nodes are preferred after one has failed.
AVOID_SECONDS = 2


class Nodes:
    """Spreads calls over the nodes. Agents need no client certificate, because their requests contain a proof."""

    def __init__(self, addresses: list[str], source: X509Source, *, with_certificate: bool) -> None:
        self.server_id = f"spiffe://{source.trust_domain}/spire/server"
        self.retries: Counter[str] = Counter()
        self._source = source
        self._with_certificate = with_certificate
        # The node whose time is earliest gets the next call.
        self._next_use = dict.fromkeys(addresses, 0.0)
        self._channels: dict[str, tuple[spiffe_tls.Svid, Channel]] = {}

    async def call(self, method: str, request: Callable[[], Any], response: Any) -> Any:
        """Returns the response or raises the last error. Each attempt calls `request`, because a proof works once.

        If a node dies after it has minted, the retry mints other identities. The lost ones are never used, and count
        towards the swarm's limit until they end.
        """
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            address = min(self._next_use, key=self._next_use.__getitem__)
            self._next_use[address] = time.monotonic()
            try:
                return await self._attempt(address, method, request(), response)
            except (GRPCError, OSError, StreamTerminatedError) as error:
                status, trailers = (error.status, error.details) if isinstance(error, GRPCError) else (Status.UNAVAILABLE, {})
                if status is Status.RESOURCE_EXHAUSTED:
                    self.retries["pushback"] += 1
                    pause = int(trailers.get("grpc-retry-pushback-ms", 1000)) / 1000
                elif status in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED):
                    self.retries["failover"] += 1
                    self._next_use[address] = time.monotonic() + AVOID_SECONDS
                    pause = 0.05
                else:
                    raise
                if pause < 0 or time.monotonic() + pause > deadline:
                    raise
            await asyncio.sleep(pause * random.uniform(1, 1.2))

    def close(self) -> None:
        for _, channel in self._channels.values():
            channel.close()

    async def _attempt(self, address: str, method: str, request: Any, response: Any) -> Any:
        name = f"{MINTER}/{method}"
        channel = self._channel(address)
        stream: Any = channel.request(name, Cardinality.UNARY_UNARY, type(request), response, timeout=CALL_SECONDS)
        # grpclib hides trailers that begin with `grpc-`. This puts all of them into `GRPCError.details`.
        read_status = stream._process_grpc_status
        stream._process_grpc_status = lambda trailers: (*read_status(trailers)[:2], trailers)
        async with stream:
            await stream.send_message(request, end=True)
            return await stream.recv_message()

    def _channel(self, address: str) -> Channel:
        """Connects again after each update of the SVID or the roots."""
        svid, channel = self._channels.get(address, (None, None))
        if channel is None or svid is not self._source.svid:
            if channel is not None:
                asyncio.get_running_loop().call_later(CALL_SECONDS, channel.close)
            svid = self._source.svid
            tls = spiffe_tls.client_context(self._source.roots, self.server_id, svid if self._with_certificate else None)
            tls.set_alpn_protocols(["h2"])
            host, _, port = address.rpartition(":")
            channel = Channel(host.strip("[]"), int(port), ssl=tls)
            self._channels[address] = (svid, channel)
        return channel
