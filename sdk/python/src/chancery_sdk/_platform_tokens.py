"""Gets the OIDC token that a platform gives to this job."""

import asyncio
import inspect
import json
import os
import re
from collections.abc import Awaitable, Callable
from urllib.parse import urlencode

from ._https import REQUEST_ERRORS, HttpsClient
from ._jwt import PARSE_ERRORS
from .errors import ChanceryError, ConfigurationError, UnauthenticatedError, UnavailableError

GetToken = Callable[[], str | Awaitable[str]]

_GITHUB_URL = "ACTIONS_ID_TOKEN_REQUEST_URL"
_GITHUB_TOKEN = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"
_MAX_CHARS = 16 << 10
_JWT = re.compile(r"[\w-]+\.[\w-]+\.[\w-]+", re.ASCII)


async def current(get_token: GetToken) -> str:
    """Calls `get_token`, in a thread because it may block."""
    try:
        token = await asyncio.to_thread(get_token)
        if inspect.isawaitable(token):
            token = await token
    except ChanceryError:
        raise
    except Exception as error:
        # The error's text may contain a secret.
        raise UnavailableError("UNAVAILABLE", f"the function for the platform's token raised {type(error).__name__}") from error
    # A wrong file or variable may hold another secret, which must not be sent.
    if not isinstance(token, str) or len(token) > _MAX_CHARS or not _JWT.fullmatch(token.strip()):
        raise ConfigurationError("the platform's token is not a JWT; a JWT has three parts that are joined by dots")
    return token.strip()


def from_file(path: str | os.PathLike[str]) -> GetToken:
    if os.fspath(path).startswith("eyJ") and _JWT.fullmatch(os.fspath(path).strip()):
        raise ConfigurationError("`token_file` takes the name of a file, not the token; pass `get_token=lambda: token`")

    def read() -> str:
        try:
            with open(path, encoding="latin-1") as file:
                return file.read(_MAX_CHARS + 1)
        except OSError as error:
            raise ConfigurationError(f"cannot read the platform's token: {error}") from error

    return read


def from_github_actions(audience: str) -> GetToken:
    url, bearer = os.environ.get(_GITHUB_URL, ""), os.environ.get(_GITHUB_TOKEN, "").strip()
    if not url or not bearer:
        raise ConfigurationError("pass `get_token` or `token_file`, or give this job in GitHub Actions the permission `id-token: write`")
    if not url.startswith("https://"):
        raise ConfigurationError(f"{_GITHUB_URL} must begin with https://")
    client = HttpsClient(url + ("&" if "?" in url else "?") + urlencode({"audience": audience}), None)

    def request() -> str:
        try:
            status, body = client.send(headers={"Authorization": f"Bearer {bearer}"})
        except REQUEST_ERRORS as error:
            # Only the text of an `OSError` is sure to contain no header.
            cause = error if isinstance(error, OSError) else type(error).__name__
            raise UnavailableError("UNAVAILABLE", f"cannot get a token from GitHub Actions: {cause}") from None
        if status in (401, 403):
            raise UnauthenticatedError("UNAUTHENTICATED", f"GitHub Actions refused {_GITHUB_TOKEN} with HTTP status {status}")
        try:
            return str(json.loads(body)["value"])
        except PARSE_ERRORS:
            raise UnavailableError("UNAVAILABLE", f"GitHub Actions returned HTTP status {status} without a token") from None

    return request
