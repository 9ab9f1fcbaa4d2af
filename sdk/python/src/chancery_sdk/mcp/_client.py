"""Authenticates an MCP client as an agent."""

from collections.abc import AsyncGenerator, Generator
from contextlib import suppress
from urllib.parse import unquote

import httpx2
from mcp.client.oauth import Challenge, OAuthError

from ..agent import Agent
from ..errors import ChanceryError, ConfigurationError


class AgentAuthError(OAuthError, ChanceryError):
    """One request failed, and the MCP client stays open.

    If the server refused the token, `error_code` is `invalid_token` or `insufficient_scope`, and `scopes` has what the
    request needs. If the agent got no token, `__cause__` is the reason.
    """

    scopes: tuple[str, ...] = ()


class AgentAuth(httpx2.Auth):
    """Adds the agent's access token to requests for `resource` and the paths below it, and to no others.

    After a 401 it gets a new token, and repeats the request once unless its body is a stream.
    """

    def __init__(self, agent: Agent, resource: str) -> None:
        self._agent = agent
        self._resource = resource
        self._url = httpx2.URL(resource)

    def sync_auth_flow(self, request: httpx2.Request) -> Generator[httpx2.Request, httpx2.Response]:
        raise ConfigurationError("AgentAuth needs an httpx2.AsyncClient")

    async def async_auth_flow(self, request: httpx2.Request) -> AsyncGenerator[httpx2.Request, httpx2.Response]:
        if not self._covers(request.url):
            yield request
            return
        try:
            token = await self._agent.access_token(self._resource)
        except ChanceryError as error:
            raise AgentAuthError(f"no access token for {self._resource}: {error}") from error
        request.headers["Authorization"] = f"Bearer {token}"
        response = yield request
        # After a redirect, the 401 may come from another server, and the request may have had its effect.
        if response.status_code == 401 and response.request is request:
            # If the agent gets no new token, the server's refusal says why.
            with suppress(ChanceryError):
                new_token = await self._agent.access_token(self._resource, refused=token)
                if new_token != token and isinstance(request.stream, httpx2.ByteStream):
                    request.headers["Authorization"] = f"Bearer {new_token}"
                    response = yield request
        # A redirect within the origin keeps the headers, but can lead to another resource.
        if response.next_request:
            response.next_request.headers.pop("Authorization", None)
        if challenge := Challenge.from_response(response, self._resource):
            code, description = challenge.params.get("error"), challenge.params.get("error_description")
            message = f"{self._resource} answered {response.status_code} {code}: {description}"
            refusal = AgentAuthError(message, error_code=code, description=description)
            refusal.scopes = challenge.scopes
            raise refusal

    def _covers(self, url: httpx2.URL) -> bool:
        if (url.scheme, url.host, url.port) != (self._url.scheme, self._url.host, self._url.port):
            return False
        path, base = (each.raw_path.decode().partition("?")[0].rstrip("/") + "/" for each in (url, self._url))
        return path.startswith(base) and ".." not in unquote(path).split("/")
