"""A supervisor's client for one swarm."""

import os
from collections import Counter
from collections.abc import Sequence
from typing import Self, Unpack

from . import _messages
from ._environment import require
from ._nodes import Nodes
from ._options import MintOptions, mint_request
from ._renewals import Renewals
from .agent import Agent, Runtime, new_agents
from .errors import ConfigurationError, UnsupportedError
from .x509_source import X509Source


class Minter:
    """Mints and revokes the agents of a swarm. Use it, and its agents, inside `async with`.

    `servers` has the nodes as HOST:PORT; the default is CHANCERY_SERVERS. `spiffe_id` chooses one of the identities of
    this process, which must be a minter of the swarm. `socket` replaces SPIFFE_ENDPOINT_SOCKET. A call fails over and
    waits after pushback for up to `retry_seconds`.
    """

    def __init__(
        self,
        swarm: str,
        *,
        servers: Sequence[str] | None = None,
        spiffe_id: str | None = None,
        socket: str | None = None,
        retry_seconds: float = 20,
    ) -> None:
        if servers is None and not socket and not os.environ.get("CHANCERY_SERVERS"):
            require("CHANCERY_SERVERS", "SPIFFE_ENDPOINT_SOCKET")
        self.source = X509Source(spiffe_id, socket=socket)
        """The X.509-SVID of this process, and the roots."""
        self._nodes = Nodes(servers, self.source, retry_seconds, with_certificate=True)
        self._runtime = Runtime(swarm, Nodes(servers, self.source, retry_seconds, with_certificate=False), Renewals())

    async def __aenter__(self) -> Self:
        await self.source.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runtime.renewals.close()
        self._runtime.nodes.close()
        self._nodes.close()
        await self.source.close()

    @property
    def retries(self) -> Counter[str]:
        """How often it and its agents have repeated a call, by cause: `failover` or `pushback`."""
        return self._nodes.retries + self._runtime.nodes.retries

    async def mint(self, task: str, count: int = 1, *, user_token: str | None = None, **options: Unpack[MintOptions]) -> list[Agent]:
        """Mints up to 500 agents. With a user's access token they act for that user; they do not keep the token.

        If a node fails after it has minted, the retry mints other identities. The lost ones count towards the swarm's
        limit until they end.
        """
        if user_token is not None and not user_token.strip():
            raise ConfigurationError("user_token is empty; pass None for agents that act for no user")
        request, keys = mint_request(self._runtime.swarm, count, options)
        request.task, request.subject_token = task, (user_token or "").strip()
        response = await self._nodes.call("Mint", lambda: request, _messages.MintResponse)
        if user_token and not response.user:
            raise UnsupportedError("the node ignored the user's token; upgrade the cluster")
        return new_agents(self._runtime, options, request, keys, response)

    async def revoke(self, *, task: str = "", agent: Agent | str = "", user: str = "", reason: str = "") -> None:
        """Revokes a task, an agent with its descendants, or all agents of the user with this `sub` claim.

        When it returns, no node mints or renews for them. `reason` goes to the audit log. Names are case-sensitive, and
        one that matches no agent is no error, because a task or a user can be revoked before its first agent.
        """
        if [bool(task), bool(agent), bool(user)].count(True) != 1:
            raise ConfigurationError("revoke needs exactly one of task, agent and user")
        agent_id = agent.spiffe_id if isinstance(agent, Agent) else agent
        request = _messages.RevokeRequest(swarm=self._runtime.swarm, task=task, agent=agent_id, user=user, reason=reason)
        await self._nodes.call("Revoke", lambda: request, _messages.RevokeResponse)
