"""Verifies the callers of an MCP server."""

import json
import logging
from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from typing import Any
from urllib.parse import unquote, urlsplit

from mcp.server.auth.middleware.auth_context import AuthContextMiddleware
from mcp.server.auth.middleware.bearer_auth import AuthenticatedUser
from mcp.server.auth.provider import AccessToken
from mcp.server.mcpserver import Context, MCPServer
from mcp.server.streamable_http_manager import StreamableHTTPASGIApp
from mcp.server.transport_security import TransportSecuritySettings

from .._options import string_list
from ..access_tokens import AccessTokenVerifier, Caller
from ..asgi import CALLER_KEY, App, AuthMiddleware, Receive, Scope, Send, send_json
from ..errors import ConfigurationError, InsufficientScopeError, VerificationError

_LOOPBACK = ("127.0.0.1:*", "localhost:*", "[::1]:*")
_log = logging.getLogger("chancery_sdk")


class McpAuthMiddleware(AuthMiddleware):
    """`AuthMiddleware` for an `MCPServer`, which it serves at the URL of the verifier's resource.

    `app` may also be the result of `MCPServer.streamable_http_app`; see `transport_security`. `tool_scopes` has further
    scopes by the name of a tool. To find the tool it reads the request's body, which may have `max_body_bytes`.

    A wrong name would leave the intended tool open. So an `MCPServer` does not start if it lacks one of these tools. And
    while the middleware cannot find them all in `app`, it refuses calls of the tools that `tool_scopes` does not name.
    """

    def __init__(
        self,
        app: App | MCPServer[Any],
        verifier: AccessTokenVerifier,
        *,
        scopes: Sequence[str] = (),
        tool_scopes: Mapping[str, Sequence[str]] | None = None,
        max_body_bytes: int = 4 << 20,
    ) -> None:
        self._server = app if isinstance(app, MCPServer) else None
        if isinstance(app, MCPServer):
            app = app.streamable_http_app(
                streamable_http_path=unquote(urlsplit(verifier.resource).path) or "/",
                transport_security=transport_security(verifier.resource),
                max_request_body_size=max_body_bytes,
            )
        super().__init__(app, verifier, scopes=scopes)
        self._app_with_context = AuthContextMiddleware(app)
        self._tool_scopes = {tool: string_list("tool_scopes", needed) for tool, needed in (tool_scopes or {}).items()}
        self._max_body_bytes = max_body_bytes
        self._logged_problem: str | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan" and self._server and self._tool_scopes and (problem := await self._check_tool_names()):
            # After an exception alone, an ASGI server would start without the lifespan protocol.
            await receive()
            await send({"type": "lifespan.startup.failed", "message": problem})
            raise ConfigurationError(problem)
        await super().__call__(scope, receive, send)

    async def _check_tool_names(self) -> str | None:
        """Returns the problem if `tool_scopes` has a mistyped or outdated name, which would leave the intended tool open."""
        if self._server:
            tools = {tool.name for tool in await self._server.list_tools()}
            unknown = self._tool_scopes.keys() - tools
            advice = f"but the tools are {sorted(tools)}; correct it, or add the tools before the start"
        else:
            lookups = list(_tool_lookups(self._app))
            unknown = {name for name in self._tool_scopes if all(lookup(name) is None for lookup in lookups)}
            advice = "which cannot be found in the application; correct it, or name every tool, with [] if it needs no scope"
        return f"tool_scopes names {sorted(unknown)}, {advice}" if unknown else None

    async def _forward(self, scope: Scope, receive: Receive, send: Send, caller: Caller, token: str) -> None:
        # With this the SDK ties a session to the agent that opened it, and `get_access_token` works.
        scope["user"] = AuthenticatedUser(_access_token(token, caller, self._verifier.resource))
        if self._tool_scopes and scope.get("method") == "POST":
            try:
                body = await _read_body(receive, self._max_body_bytes)
                tools = called_tools(body)
                caller.require([*self._scopes, *(name for tool in tools for name in self._tool_scopes.get(tool, []))])
            except InsufficientScopeError as error:
                return await self._refuse(scope, send, error)
            except ValueError as error:
                return await send_json(send, 400, {"error": "invalid_request", "error_description": str(error)})
            # Tools can change at any time, and an application that is mounted receives no lifespan events.
            if set(tools) - self._tool_scopes.keys() and (problem := await self._check_tool_names()):
                return await self._refuse_unnamed_tool(send, problem)
            receive = _replay(body, receive)
        await self._app_with_context(scope, receive, send)

    async def _refuse_unnamed_tool(self, send: Send, problem: str) -> None:
        if problem != self._logged_problem:
            self._logged_problem = problem
            _log.error("refusing calls of the tools that tool_scopes does not name: %s", problem)
        description = "the server's tool_scopes may have a wrong name, so the scopes of this tool are not known; see the server's log"
        await send_json(send, 500, {"error": "server_error", "error_description": description})


class McpTokenVerifier:
    """A `TokenVerifier` for `MCPServer(token_verifier=…)`. The SDK answers each refusal with 401, also in an outage."""

    def __init__(self, verifier: AccessTokenVerifier) -> None:
        self._verifier = verifier

    async def verify_token(self, token: str) -> AccessToken | None:
        try:
            return _access_token(token, await self._verifier.verify(token), self._verifier.resource)
        except VerificationError:
            return None


def transport_security(resource: str) -> TransportSecuritySettings:
    """Makes an MCP server accept the host name of its URL. By default the MCP SDK answers 421 for all but loopback."""
    url = urlsplit(resource)
    default_port = ":443" if url.scheme == "https" else ":80"
    host = url.netloc.removesuffix(default_port)
    return TransportSecuritySettings(
        allowed_hosts=[host, url.netloc if url.port else host + default_port, *_LOOPBACK],
        allowed_origins=[f"{url.scheme}://{host}", *(f"http://{each}" for each in _LOOPBACK)],
    )


def caller_of(context: Context[Any, Any]) -> Caller:
    """Returns the agent that has called a tool behind `McpAuthMiddleware`."""
    caller = getattr(context.request_context.request, "scope", {}).get(CALLER_KEY)
    if not isinstance(caller, Caller):
        raise ConfigurationError("the request has no caller; wrap the application in McpAuthMiddleware")
    return caller


def called_tools(body: bytes) -> list[str]:
    """Returns the tools that a JSON-RPC message or batch calls. Raises `ValueError` if that is not certain."""
    try:
        document = json.loads(body, object_pairs_hook=_without_duplicates)
        messages = document if isinstance(document, list) else [document]
        tools = [message["params"]["name"] for message in messages if message.get("method") == "tools/call"]
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise ValueError("the body is not a JSON-RPC message") from None
    if not all(isinstance(tool, str) for tool in tools):
        raise ValueError("the name of the tool is not a string")
    return tools


def _tool_lookups(app: object) -> Iterator[Callable[[str], object]]:
    """Finds the MCP servers behind routers and middleware. Yields a function for each, which returns None for an unknown tool."""
    if isinstance(app, StreamableHTTPASGIApp):
        if lookup := app.session_manager.app.get_tool_input_schema:
            yield lookup
    elif app is not None:
        for inner in getattr(app, "routes", None) or [getattr(app, "app", None)]:
            yield from _tool_lookups(inner)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Another parser may choose the other value of a repeated name."""
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("a name is repeated")
    return members


class _HiddenToken(AccessToken):
    def __repr__(self) -> str:
        return f"AccessToken(client_id={self.client_id!r})"

    __str__ = __repr__


def _access_token(token: str, caller: Caller, resource: str) -> AccessToken:
    return _HiddenToken(
        token=token,
        client_id=caller.spiffe_id,
        scopes=list(caller.scopes),
        expires_at=caller.expires_at,
        resource=resource,
        subject=caller.user or caller.spiffe_id,
        claims=dict(caller.claims),
    )


async def _read_body(receive: Receive, limit: int) -> bytes:
    body = bytearray()
    while True:
        message = await receive()
        body += message.get("body", b"")
        if len(body) > limit:
            raise ValueError(f"the body has more than {limit} bytes")
        if message["type"] != "http.request":
            raise ValueError("the client has disconnected")
        if not message.get("more_body"):
            return bytes(body)


def _replay(body: bytes, receive: Receive) -> Receive:
    pending: list[MutableMapping[str, Any]] = [{"type": "http.request", "body": body, "more_body": False}]

    async def replay() -> MutableMapping[str, Any]:
        return pending.pop() if pending else await receive()

    return replay
