"""ASGI middleware that makes an application an OAuth resource server (RFC 6750, RFC 9728)."""

import json
from collections.abc import Awaitable, Callable, MutableMapping, Sequence
from typing import Any
from urllib.parse import unquote, urlsplit

from ._options import string_list
from .access_tokens import AccessTokenVerifier, Caller
from .errors import CannotVerifyError, InsufficientScopeError, InvalidTokenError, VerificationError

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

CALLER_KEY = "chancery.caller"
_METADATA_PATH = "/.well-known/oauth-protected-resource"


class AuthMiddleware:
    """Passes on only requests with a valid access token that has all `scopes`, and serves the resource's metadata.

    The application finds the `Caller` in `scope["chancery.caller"]`. The verifier stops with the application.
    """

    def __init__(self, app: App, verifier: AccessTokenVerifier, *, scopes: Sequence[str] = ()) -> None:
        self._app = app
        self._verifier = verifier
        self._scopes = string_list("scopes", scopes)
        resource = urlsplit(verifier.resource)
        path = _METADATA_PATH + ("" if resource.path == "/" else resource.path)  # RFC 9728 §3.1
        self._metadata_path = unquote(path)
        self._metadata_url = resource._replace(path=path).geturl()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            async with self._verifier:
                return await self._app(scope, receive, send)
        if scope.get("method") == "GET" and scope["path"] == self._metadata_path:
            return await send_json(send, 200, self._metadata())
        try:
            token = _bearer_token(scope)
            if token is None:
                return await self._refuse(scope, send, None)
            caller = await self._verifier.verify(token)
            caller.require(self._scopes)
        except VerificationError as error:
            return await self._refuse(scope, send, error)
        await self._forward({**scope, CALLER_KEY: caller}, receive, send, caller, token)

    async def _forward(self, scope: Scope, receive: Receive, send: Send, caller: Caller, token: str) -> None:
        await self._app(scope, receive, send)

    def _metadata(self) -> dict[str, Any]:
        metadata = {"resource": self._verifier.resource, "authorization_servers": [self._verifier.issuer]}
        return metadata | {"bearer_methods_supported": ["header"]} | ({"scopes_supported": self._scopes} if self._scopes else {})

    async def _refuse(self, scope: Scope, send: Send, error: VerificationError | None) -> None:
        """Without an error the request had no token, and the challenge has no error code (RFC 6750 §3.1)."""
        if scope["type"] == "websocket":
            return await send({"type": "websocket.close", "code": 1008})
        if isinstance(error, CannotVerifyError):
            return await send_json(send, 503, {"error": "temporarily_unavailable", "error_description": str(error)}, {"retry-after": "1"})
        status, code, scopes = 401, "invalid_token", self._scopes
        if isinstance(error, InsufficientScopeError):
            status, code, scopes = 403, "insufficient_scope", list(error.scopes)
        body = {"error": code, "error_description": str(error)} if error else {}
        parameters = {**body, "scope": " ".join(scopes), "resource_metadata": self._metadata_url}
        challenge = ", ".join(f'{name}="{value}"' for name, value in parameters.items() if value)
        await send_json(send, status, body, {"www-authenticate": f"Bearer {challenge}"})


async def send_json(send: Send, status: int, document: dict[str, Any], headers: dict[str, str] | None = None) -> None:
    body = json.dumps(document).encode()
    fields = {"content-type": "application/json", "content-length": str(len(body)), **(headers or {})}
    await send({"type": "http.response.start", "status": status, "headers": [(k.encode(), v.encode()) for k, v in fields.items()]})
    await send({"type": "http.response.body", "body": body})


def _bearer_token(scope: Scope) -> str | None:
    values = [value.decode("latin-1") for name, value in scope["headers"] if name.lower() == b"authorization"]
    if len(values) > 1:
        raise InvalidTokenError("the request has more than one Authorization header")
    scheme, _, token = "".join(values).partition(" ")
    return token.strip() if scheme.lower() == "bearer" else None
