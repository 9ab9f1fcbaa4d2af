"""One AI agent of a swarm: its key, its credentials, and what it does with them."""

import asyncio
import ssl
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Unpack

from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf.message import Message

from . import _messages, tls
from ._nodes import Nodes
from ._options import MintOptions, mint_request
from ._proofs import proof_token, request_hash
from ._renewals import Renewals
from .errors import ChanceryError, ConfigurationError, ExpiredError, LimitReachedError, UnavailableError, UnsupportedError
from .tls import Svid
from .x509_source import X509Source

# An agent has at most this many resources.
_MAX_ACCESS_TOKENS = 64
# How long a caller that has a valid access token waits for its replacement.
_REPLACE_SECONDS = 1.0


@dataclass(frozen=True)
class Runtime:
    """What all agents of one `Minter` share."""

    swarm: str
    nodes: Nodes
    renewals: Renewals
    source: X509Source


class Agent:
    """An identity from `Minter.mint` or `Agent.delegate`. Keep it in your runtime's code, out of the model's context."""

    def __init__(
        self,
        runtime: Runtime,
        options: MintOptions,
        kinds: Sequence[_messages.Kind],
        key: ec.EllipticCurvePrivateKey,
        response: _messages.MintResponse,
        identity: _messages.Identity,
    ) -> None:
        self.spiffe_id: str = identity.spiffe_id
        self.user: str | None = response.user or None
        """The `sub` claim of the user for whom it acts."""
        self.renewal_error: ChanceryError | None = None
        """Why the last renewal failed. None after a success."""
        self._runtime = runtime
        self._options = options
        self._kinds = kinds
        self._key = key
        self._access_tokens: dict[str, _AccessToken] = {}
        self._access_lock = asyncio.Lock()
        # A renewal that began before an extension must not replace its result.
        self._renew_lock = asyncio.Lock()
        self._renews = options.get("renew", True) and _messages.KIND_WIT in kinds
        self._store(response, identity)

    def __repr__(self) -> str:
        return f"Agent({self.spiffe_id!r})"

    @property
    def scopes(self) -> tuple[str, ...]:
        return self._scopes

    @property
    def resources(self) -> tuple[str, ...]:
        return self._resources

    @property
    def expires_at(self) -> int:
        """When its present credentials expire, in Unix seconds."""
        return self._identity.expires_at

    @property
    def ends_at(self) -> int:
        """When its lifetime ends, in Unix seconds. Only `Minter.extend` can move that."""
        return self._identity.ends_at

    @property
    def svid(self) -> Svid:
        """Its present X.509-SVID."""
        self._require("x509", self._identity.x509_chain)
        return Svid(list(self._identity.x509_chain), self._key)

    @property
    def wit(self) -> str:
        """Its WIT-SVID. A request also needs a proof token: see `headers`."""
        self._require("wit", self._identity.wit)
        return self._identity.wit

    @property
    def wag(self) -> str:
        """Its Workload Authorization Grant."""
        self._require("wag", self._identity.wag)
        return self._identity.wag

    @property
    def jwt(self) -> str:
        """Its JWT-SVID."""
        self._require("jwt", self._identity.jwt)
        return self._identity.jwt

    def client_context(self, server_id: str) -> ssl.SSLContext:
        """Returns a context for mutual TLS with `server_id`. Each handshake uses the agent's newest X.509-SVID and roots."""
        source = self._runtime.source
        return tls.client_context(lambda: source.roots, server_id, lambda: self.svid, locks=source.locks)

    def headers(self, url: str) -> dict[str, str]:
        """Returns the headers with the WIT-SVID and a proof token for one request to `url`."""
        wit, audience = self.wit, url.partition("#")[0].partition("?")[0]
        return {"Workload-Identity-Token": wit, "Authorization": f"WPT {proof_token(self._key, wit, audience)}"}

    async def access_token(self, resource: str, *, refused: str | None = None) -> str:
        """Returns an OAuth access token for one of its resources. It gets a new one after half of a token's lifetime.

        `refused` is a token for which the resource answered 401. An agent with a WIT-SVID does not return it again.
        """
        async with self._access_lock:
            if self._identity.wit and resource in self._access_tokens and self._access_tokens[resource].value == refused:
                del self._access_tokens[resource]
            known = self._access_tokens.get(resource)
            if known is None or time.time() >= known.expires_at:
                return await self._fetch_access_token(resource)
            if time.time() < known.replace_at or known.expires_at >= self.ends_at or not self._identity.wit:
                return known.value
            try:
                async with asyncio.timeout(_REPLACE_SECONDS):
                    return await self._fetch_access_token(resource)
            except (TimeoutError, UnavailableError, LimitReachedError, ExpiredError):
                self._store_access_token(resource, known.value, known.expires_at)
                return known.value

    async def delegate(self, count: int = 1, **options: Unpack[MintOptions]) -> list[Agent]:
        """Mints children. They have this agent's task and user, and at most its rights."""
        inherited = self._options.copy()
        for name in ("scopes", "resources", "audiences", "ttl", "lifetime", "depth"):
            inherited.pop(name, None)  # type: ignore[misc]
        # The parent's choice may not be among the child's rights.
        if options.get("resources") is not None:
            inherited.pop("token_resource", None)
        if options.get("audiences") is not None:
            inherited.pop("token_audience", None)
        options = inherited | options
        request, keys = mint_request(self._runtime.swarm, count, options)

        def with_proof() -> Message:
            request.ClearField("parent")
            request.parent.CopyFrom(self._proof("Mint", request))
            return request

        response = await self._runtime.nodes.call("Mint", with_proof, _messages.MintResponse)
        return new_agents(self._runtime, options, request, keys, response)

    async def renew(self) -> None:
        """Gets new credentials now. An agent whose WIT-SVID has expired cannot renew."""
        async with self._renew_lock:
            try:
                response = await self._call_renew(self._kinds, self._options.get("token_resource", ""))
            except ChanceryError as error:
                if not isinstance(error, ExpiredError):
                    self.renewal_error = error
                raise
            self.renewal_error = None
            self._store(response, response.identities[0])

    def stop_renewal(self) -> None:
        """Stops the renewal in the background. That also happens when your program drops the agent."""
        self._renews = False
        self._runtime.renewals.remove(self)

    async def _extend(self, minter: Nodes, user_token: str) -> None:
        def with_proof() -> Message:
            renewal = self._renew_request(self._kinds, self._options.get("token_resource", ""))
            return _messages.ExtendRequest(renewal=renewal, subject_token=user_token)

        async with self._renew_lock:
            response = await minter.call("Extend", with_proof, _messages.MintResponse)
            async with self._access_lock:
                if tuple(response.scopes) != self._scopes:
                    self._access_tokens.clear()
                self.renewal_error = None
                self._store(response, response.identities[0])
        if self._renews:
            self._runtime.renewals.add(self)

    async def _fetch_access_token(self, resource: str) -> str:
        [identity] = (await self._call_renew([_messages.KIND_ACCESS], resource)).identities
        if not identity.access_token:
            raise UnsupportedError("the node returned no access token; upgrade the cluster")
        self._store_access_token(resource, identity.access_token, identity.expires_at)
        return identity.access_token

    async def _call_renew(self, kinds: Sequence[_messages.Kind], resource: str) -> _messages.MintResponse:
        return await self._runtime.nodes.call("Renew", lambda: self._renew_request(kinds, resource), _messages.MintResponse)

    def _renew_request(self, kinds: Sequence[_messages.Kind], resource: str) -> _messages.RenewRequest:
        audience = self._options.get("token_audience", "") if {_messages.KIND_JWT, _messages.KIND_WAG} & set(kinds) else ""
        request = _messages.RenewRequest(kinds=kinds, token_audience=audience, token_resource=resource)
        request.proof.CopyFrom(self._proof("Renew", request))
        return request

    def _proof(self, method: str, request: Message) -> _messages.Proof:
        wit = self.wit
        wpt = proof_token(self._key, wit, self._runtime.nodes.server_id, chancery_request=request_hash(method, request))
        return _messages.Proof(wit=wit, wpt=wpt)

    def _require(self, kind: str, credential: object) -> None:
        if time.time() >= self.expires_at:
            raise ExpiredError(f"the credentials of {self.spiffe_id} have expired; mint a new agent") from self.renewal_error
        if not credential:
            raise ConfigurationError(f"{self.spiffe_id} has no credential of the kind {kind!r}; add it to `kinds`")

    def _store(self, response: _messages.MintResponse, identity: _messages.Identity) -> None:
        # A copy, because a part of a message keeps the whole message in memory.
        self._identity = _messages.Identity()
        self._identity.CopyFrom(identity)
        self._scopes, self._resources = tuple(response.scopes), tuple(response.resources)
        if identity.access_token:
            resource = self._options.get("token_resource") or self._resources[0]
            self._store_access_token(resource, identity.access_token, identity.expires_at)

    def _store_access_token(self, resource: str, token: str, expires_at: int) -> None:
        self._access_tokens.pop(resource, None)
        if len(self._access_tokens) >= _MAX_ACCESS_TOKENS:
            del self._access_tokens[next(iter(self._access_tokens))]
        self._access_tokens[resource] = _AccessToken(token, expires_at, replace_at=(time.time() + expires_at) / 2)


def new_agents(
    runtime: Runtime,
    options: MintOptions,
    request: _messages.MintRequest,
    keys: list[ec.EllipticCurvePrivateKey],
    response: _messages.MintResponse,
) -> list[Agent]:
    """Returns the agents of a response, and starts their renewal."""
    kinds = list(request.kinds)
    pairs = zip(keys, response.identities, strict=True)
    agents = [Agent(runtime, options, kinds, key, response, identity) for key, identity in pairs]
    for agent in agents:
        if agent._renews:
            runtime.renewals.add(agent)
    return agents


@dataclass(frozen=True)
class _AccessToken:
    value: str = field(repr=False)
    expires_at: int
    replace_at: float
