"""Authenticates an MCP client as an agent."""

import asyncio
import random
import time
from collections.abc import AsyncGenerator, Generator
from contextlib import suppress
from urllib.parse import unquote

import httpx2
from mcp.client.oauth import Challenge, OAuthError

from ..agent import Agent
from ..errors import ChanceryError, ConfigurationError

_UNAVAILABLE = "temporarily_unavailable"
_MAX_ERROR_BYTES = 4096
_PAUSE_SECONDS = 1.0
_PAUSE_GROWTH = 1.4
# httpx counts each repeated request as a redirect, and allows 20.
_MAX_PAUSES = 18


class AgentAuthError(OAuthError, ChanceryError):
    """One request failed, and the MCP client stays open.

    If the server refused the token, `error_code` is `invalid_token` or `insufficient_scope`, and `scopes` has what the
    request needs. If it could not verify the token, `error_code` is `temporarily_unavailable`. If the agent got no token,
    `__cause__` is the reason.
    """

    scopes: tuple[str, ...] = ()


class AgentAuth(httpx2.Auth):
    """Adds the agent's access token to requests for `resource` and the paths below it, and to no others.

    After a 401 it gets a new token, and repeats the request once. While the server cannot verify tokens, as during a
    restart of its `chancery-agent`, it repeats the request for `retry_seconds`. It repeats none whose body is a stream.
    """

    def __init__(self, agent: Agent, resource: str, *, retry_seconds: float = 20) -> None:
        self._retry_seconds = retry_seconds
        self._agent = agent
        self._resource = resource
        self._url = httpx2.URL(resource)

    def sync_auth_flow(self, request: httpx2.Request) -> Generator[httpx2.Request, httpx2.Response]:
        raise ConfigurationError("AgentAuth needs an httpx2.AsyncClient")

    async def async_auth_flow(self, request: httpx2.Request) -> AsyncGenerator[httpx2.Request, httpx2.Response]:
        if not self._covers(request.url):
            yield request
            return
        deadline, may_replace_token = time.monotonic() + self._retry_seconds, True
        token, pauses = await self._token(), 0
        while True:
            request.headers["Authorization"] = f"Bearer {token}"
            can_repeat = isinstance(request.stream, httpx2.ByteStream)
            response = yield request
            # After a redirect, the answer may come from another server, and the request may have had its effect.
            if response.request is not request:
                break
            if response.status_code == 401 and may_replace_token:
                may_replace_token, refused = False, token
                # If the agent gets no new token, the server's refusal says why.
                with suppress(ChanceryError):
                    token = await self._agent.access_token(self._resource, refused=refused)
                if token != refused and can_repeat:
                    continue
            elif reason := await _why_unverified(response):
                if not can_repeat or pauses == _MAX_PAUSES or time.monotonic() + _PAUSE_SECONDS > deadline:
                    raise AgentAuthError(f"{self._resource} answered 503 {_UNAVAILABLE}: {reason}", error_code=_UNAVAILABLE, description=reason)
                pause = _PAUSE_SECONDS * _PAUSE_GROWTH**pauses * random.uniform(0.5, 1)
                await asyncio.sleep(min(pause, deadline - time.monotonic()))
                pauses += 1
                token = await self._token()
                continue
            break
        # A redirect within the origin keeps the headers, but can lead to another resource.
        if response.next_request:
            response.next_request.headers.pop("Authorization", None)
        if challenge := Challenge.from_response(response, self._resource):
            code, description = challenge.params.get("error"), challenge.params.get("error_description")
            message = f"{self._resource} answered {response.status_code} {code}: {description}"
            refusal = AgentAuthError(message, error_code=code, description=description)
            refusal.scopes = challenge.scopes
            raise refusal

    async def _token(self) -> str:
        try:
            return await self._agent.access_token(self._resource)
        except ChanceryError as error:
            raise AgentAuthError(f"no access token for {self._resource}: {error}") from error

    def _covers(self, url: httpx2.URL) -> bool:
        if (url.scheme, url.host, url.port) != (self._url.scheme, self._url.host, self._url.port):
            return False
        path, base = (each.raw_path.decode().partition("?")[0].rstrip("/") + "/" for each in (url, self._url))
        return path.startswith(base) and ".." not in unquote(path).split("/")


async def _why_unverified(response: httpx2.Response) -> str | None:
    """Returns the reason if `AuthMiddleware` could not verify the token. After any other 503, the tool may have run."""
    length = response.headers.get("content-length", "")
    if response.status_code != 503 or "content-encoding" in response.headers or not (length.isdecimal() and int(length[:9]) <= _MAX_ERROR_BYTES):
        return None
    await response.aread()
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        if (body := response.json())["error"] == _UNAVAILABLE:
            return "".join(c if c.isprintable() else "?" for c in str(body["error_description"]))
    return None
