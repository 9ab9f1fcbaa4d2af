"""A client of the Workload API: the Unix socket of `chancery-agent` at SPIFFE_ENDPOINT_SOCKET."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Callable
from typing import Any

from cryptography.hazmat.primitives.serialization import load_der_private_key
from grpclib.client import Channel
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError, StreamTerminatedError

from protos import swarm, workload
from spiffe_tls import Svid

X509_SVIDS = ("/SpiffeWorkloadAPI/FetchX509SVID", workload.X509SVIDRequest, workload.X509SVIDResponse)
WIT_BUNDLES = ("/SpiffeWorkloadAPI/FetchWITBundles", workload.WITBundlesRequest, workload.WITBundlesResponse)
REVOCATIONS = ("/chancery.workload.v1.Revocations/Watch", swarm.WatchRevocationsRequest, swarm.WatchRevocationsResponse)

Method = tuple[str, Any, Any]


async def watch(method: Method, on_break: Callable[[], None] = lambda: None) -> AsyncIterator[Any]:
    """Yields the messages of a stream. If the stream breaks, calls `on_break` and opens it again."""
    name, request, response = method
    address = os.environ.get("SPIFFE_ENDPOINT_SOCKET", "")
    if not address.startswith("unix://"):
        sys.exit("set SPIFFE_ENDPOINT_SOCKET to the agent's socket, for example unix:///run/chancery-agent/api.sock")
    metadata = {"workload.spiffe.io": "true"}
    while True:
        try:
            async with (
                Channel(path=address.removeprefix("unix://")) as channel,
                channel.request(name, Cardinality.UNARY_STREAM, request, response, metadata=metadata) as stream,
            ):
                await stream.send_message(request(), end=True)
                async for message in stream:
                    yield message
        except (OSError, GRPCError, StreamTerminatedError) as error:
            print(f"{name}: {error!r}; trying again", file=sys.stderr)
        on_break()
        await asyncio.sleep(1)


class X509Source:
    """The current X.509-SVID of this process and the roots of its trust domain. The agent renews both."""

    svid: Svid
    roots: bytes

    def __init__(self, spiffe_id: str) -> None:
        self.spiffe_id = spiffe_id
        self.trust_domain = spiffe_id.removeprefix("spiffe://").partition("/")[0]
        self._ready = asyncio.Event()

    async def start(self) -> None:
        """Returns when the first SVID has arrived."""
        self._task = asyncio.create_task(self._follow())
        try:
            await asyncio.wait_for(self._ready.wait(), 30)
        except TimeoutError:
            sys.exit(f"the agent has no SVID {self.spiffe_id} for this process; create a registration entry")

    async def _follow(self) -> None:
        async for message in watch(X509_SVIDS):
            for svid in message.svids:
                if svid.spiffe_id == self.spiffe_id:
                    self.svid = Svid(_split_der(svid.x509_svid), load_der_private_key(svid.x509_svid_key, None))
                    self.roots = svid.bundle
                    self._ready.set()


def _split_der(chain: bytes) -> list[bytes]:
    """Splits concatenated certificates. Each is longer than 127 bytes, so its length has the long form."""
    certificates = []
    while chain:
        start = 2 + (chain[1] & 0x7F)
        end = start + int.from_bytes(chain[2:start], "big")
        certificates.append(chain[:end])
        chain = chain[end:]
    return certificates
