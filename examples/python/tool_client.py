"""Calls a tool server as an agent, in either of two ways. Both return the HTTP status and the text of the answer."""

import ssl
from functools import cached_property

import aiohttp
from chancery_sdk import Agent, X509Source, tls


class ToolClient:
    """Talks only to a server that has the SPIFFE ID `server_id`."""

    def __init__(self, session: aiohttp.ClientSession, origin: str, server_id: str, source: X509Source) -> None:
        self._session = session
        self._origin = origin
        self._server_id = server_id
        self._source = source

    @cached_property
    def _shared_tls(self) -> ssl.SSLContext:
        """It has no certificate, and always the newest roots."""
        return tls.client_context(lambda: self._source.roots, self._server_id, locks=self._source.locks)

    async def call_with_certificate(self, agent: Agent, path: str) -> tuple[int, str]:
        """Mutual TLS: the connection proves the identity, so agents cannot share one."""
        context = agent.client_context(self._server_id)
        async with self._session.get(self._origin + path, ssl=context, headers={"Connection": "close"}) as response:
            return response.status, (await response.text()).strip()

    async def call_with_proof(self, agent: Agent, path: str) -> tuple[int, str]:
        """WIT-SVID and proof token: the request proves the identity, so all agents share the connections."""
        url = self._origin + path
        async with self._session.get(url, ssl=self._shared_tls, headers=agent.headers(url)) as response:
            return response.status, (await response.text()).strip()
