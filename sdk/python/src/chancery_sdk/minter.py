"""A supervisor's client for one swarm."""

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Self, Unpack

import jwt

from . import _messages
from ._environment import require
from ._nodes import Nodes
from ._options import MintOptions, mint_request
from ._renewals import Renewals
from .agent import Agent, Runtime, new_agents
from .errors import CallError, ConfigurationError, PermissionDeniedError, UnknownAgentError, UnsupportedError
from .x509_source import X509Source, listed

# With more identities, a `Minter` does not ask which of them may mint.
_MAX_TRIED_IDS = 16
# How many names of tasks and users a `Minter` remembers.
_MAX_KNOWN_NAMES = 10_000

_log = logging.getLogger("chancery_sdk")


class Minter:
    """Mints, extends and revokes the agents of a swarm. Use it, and its agents, inside `async with`.

    `servers` has the nodes as HOST:PORT; the default is CHANCERY_SERVERS. `spiffe_id` chooses one of the identities of
    this process; the default is the one that is a minter of the swarm. `socket` replaces SPIFFE_ENDPOINT_SOCKET. A call
    fails over and waits after pushback for up to `retry_seconds`.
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
        self.source: X509Source = _MinterSource(spiffe_id, socket, swarm, self._check_minter)
        """The X.509-SVID of this process, and the roots."""
        self._nodes = Nodes(servers, self.source, retry_seconds, with_certificate=True)
        self._runtime = Runtime(swarm, Nodes(servers, self.source, retry_seconds, with_certificate=False), Renewals(), self.source)
        # ("task", NAME) and ("user", NAME) of its mints, the newest last.
        self._known_names: dict[tuple[str, str], None] = {}

    async def __aenter__(self) -> Self:
        try:
            await self.source.wait_ready()
        except BaseException:
            await self.__aexit__()
            raise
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
        for name in (("task", task), ("user", response.user)):
            self._known_names.pop(name, None)
            self._known_names[name] = None
        while len(self._known_names) > _MAX_KNOWN_NAMES:
            del self._known_names[next(iter(self._known_names))]
        return new_agents(self._runtime, options, request, keys, response)

    async def extend(self, agents: Iterable[Agent], user_token: str) -> None:
        """Lets agents of one user live until a fresh token of that user expires, but not beyond their `lifetime`.

        Call it before they end, and include their children. The token must have all their scopes. If it fails
        for some agents, it still extends the others, and then raises the first error. It also fails for an agent that
        already ends with its `lifetime`.
        """
        if not user_token.strip():
            raise ConfigurationError("user_token is empty; pass a fresh access token of the agents' user")
        agents, user_token = list(agents), user_token.strip()
        results = await asyncio.gather(*(agent._extend(self._nodes, user_token) for agent in agents), return_exceptions=True)
        expiry = _expiry(user_token)
        if limited := [agent for agent, result in zip(agents, results, strict=True) if result is None and agent.ends_at < expiry]:
            _log.warning(
                "%s and %d other agents will end before the user's token, and cannot be extended again; for longer tasks, raise "
                "the lifetime of the swarm or of the mint",
                limited[0].spiffe_id,
                len(limited) - 1,
            )
        for result in results:
            if isinstance(result, CallError) and result.code == "UNIMPLEMENTED":
                raise UnsupportedError("the node cannot extend agents; upgrade the cluster") from result
            if result is not None:
                raise result

    async def revoke(self, *, task: str = "", agent: Agent | str = "", user: str = "", reason: str = "", unknown: bool = False) -> None:
        """Revokes a task, an agent with its descendants, or all agents of the user with this `sub` claim.

        When it returns, no node mints or renews for them. `reason` goes to the audit log. Names are case-sensitive.
        If this object has not minted for the name and no live agent has it, the call revokes it and then raises
        `UnknownAgentError`. To revoke a task or a user before its first agent, pass `unknown=True`.
        """
        if [bool(task), bool(agent), bool(user)].count(True) != 1:
            raise ConfigurationError("revoke needs exactly one of task, agent and user")
        agent_id = agent.spiffe_id if isinstance(agent, Agent) else agent
        request = _messages.RevokeRequest(swarm=self._runtime.swarm, task=task, agent=agent_id, user=user, reason=reason)
        response = await self._nodes.call("Revoke", lambda: request, _messages.RevokeResponse)
        kind, name = ("task", task) if task else ("user", user) if user else ("agent", agent_id)
        if unknown or isinstance(agent, Agent) or (kind, name) in self._known_names or response.unreachable_nodes:
            return
        # The revocation has succeeded, even if the list fails.
        with suppress(CallError):
            if not await self._has_live_agent(request):
                raise UnknownAgentError(
                    f"no node lists a live agent of this minter for the {kind} {name!r}, so this may have stopped nobody. It is revoked all "
                    "the same. Check the name; a restarted node lists none from before. If the name is right, pass unknown=True"
                )

    async def _has_live_agent(self, revoked: _messages.RevokeRequest) -> bool:
        request = _messages.ListIdentitiesRequest(swarm=revoked.swarm, task=revoked.task)
        while True:
            page = await self._nodes.call("ListIdentities", lambda: request, _messages.ListIdentitiesResponse)
            for live in page.identities:
                if revoked.user in ("", live.user) and (not revoked.agent or f"{live.spiffe_id}/".startswith(f"{revoked.agent}/")):
                    return True
            if not page.next_page_token:
                return False
            request.page_token = page.next_page_token

    async def _check_minter(self) -> None:
        request = _messages.GetSwarmRequest(name=self._runtime.swarm)
        await self._nodes.call("GetTemplate", lambda: request, _messages.Template)


def _expiry(token: str) -> int:
    """Returns when a token expires, or 0. It does not verify the token."""
    try:
        return int(jwt.decode(token, options={"verify_signature": False})["exp"])
    except (jwt.PyJWTError, LookupError, TypeError, ValueError, OverflowError):
        return 0


class _MinterSource(X509Source):
    """Chooses the identity for which `check_minter` succeeds."""

    def __init__(self, spiffe_id: str | None, socket: str | None, swarm: str, check_minter: Callable[[], Awaitable[None]]) -> None:
        super().__init__(spiffe_id, socket=socket)
        self._swarm = swarm
        self._check_minter = check_minter

    async def _choose(self, spiffe_ids: list[str]) -> str:
        if len(spiffe_ids) > _MAX_TRIED_IDS:
            return await super()._choose(spiffe_ids)
        minters = []
        for spiffe_id in spiffe_ids:
            try:
                self._select(spiffe_id)
                await self._check_minter()
                minters.append(spiffe_id)
            except PermissionDeniedError:
                pass
            except CallError as error:
                if error.code != "UNIMPLEMENTED":
                    raise
                return await super()._choose(spiffe_ids)
            finally:
                self._spiffe_id = self._current = None
        if not minters:
            raise PermissionDeniedError(
                "PERMISSION_DENIED",
                f"none of the identities of this process may mint in swarm {self._swarm!r}: {listed(spiffe_ids)}. Run it as one "
                f"of the minters in `chancery swarm show {self._swarm}`, or pass `spiffe_id=` to see why that one is refused",
            )
        if len(minters) > 1:
            raise ConfigurationError(f"several identities of this process may mint; choose one with `spiffe_id=`: {listed(minters)}")
        return minters[0]
