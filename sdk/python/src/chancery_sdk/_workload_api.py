"""Streams of the Workload API, the Unix socket of `chancery-agent`."""

import asyncio
import logging
import os
from abc import ABC, abstractmethod
from contextlib import aclosing, closing
from typing import Self

from google.protobuf.message import Message

from ._grpc import Connection, unavailable
from .errors import ConfigurationError, UnavailableError

_FIRST_PAUSE_SECONDS = 0.05
_MAX_PAUSE_SECONDS = 1.0
_METADATA = [("workload.spiffe.io", "true")]
_log = logging.getLogger("chancery_sdk")


class Watcher[Response: Message](ABC):
    """Follows one stream in a background task, and opens it again when it ends."""

    def __init__(self, method: str, request: Message, response_type: type[Response], socket: str | None) -> None:
        self._method = method
        self._request = request
        self._response_type = response_type
        self._socket = socket
        self._task: asyncio.Task[None] | None = None
        self._ready = asyncio.Event()
        self._problem = "chancery-agent has not answered"

    async def __aenter__(self) -> Self:
        try:
            await self.wait_ready()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def start(self) -> None:
        """Starts the background task, unless it runs."""
        if self._task is None:
            self._task = asyncio.create_task(self._follow(socket_path(self._socket)))

    async def wait_ready(self, timeout: float = 30) -> None:
        """Starts the background task and waits for its first result. Raises `UnavailableError` after the timeout."""
        self.start()
        try:
            async with asyncio.timeout(timeout):
                await self._ready.wait()
        except TimeoutError:
            raise unavailable(f"{self._method}: {self._problem}") from None

    async def close(self) -> None:
        """Stops the background task."""
        task, self._task = self._task, None
        if task:
            task.cancel()
            await asyncio.wait([task])
        self._ready = asyncio.Event()

    @abstractmethod
    def _apply(self, message: Response) -> None:
        """Handles a message, and sets `_ready` when there is a result."""

    def _metadata(self) -> list[tuple[str, str]]:
        """Further metadata of the next stream."""
        return []

    def _on_disconnect(self) -> None:
        """Runs when the stream has ended."""

    def _on_error(self, error: Exception) -> float | None:
        """Runs when the stream has failed. If it handles the error, it returns the seconds until the next attempt."""
        return None

    async def _follow(self, path: str) -> None:
        pause = _FIRST_PAUSE_SECONDS
        while True:
            problem, retry_after = "the stream ended", None
            try:
                with closing(await Connection.open_unix(path)) as connection:
                    stream = connection.stream(self._method, self._request, self._response_type, _METADATA + self._metadata())
                    async with aclosing(stream):
                        async for message in stream:
                            self._apply(message)
                            pause = _FIRST_PAUSE_SECONDS
            except Exception as error:  # noqa: BLE001 - The task must outlast a bad message or a failed callback.
                problem, retry_after = str(error), self._on_error(error)
            finally:
                self._on_disconnect()
            if retry_after is None and (problem != self._problem or pause == _FIRST_PAUSE_SECONDS):
                _log.warning("%s: %s; trying again", self._method, problem)
            self._problem = problem
            await asyncio.sleep(retry_after or pause)
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)


async def call[Response: Message](socket: str | None, method: str, request: Message, response_type: type[Response], seconds: float) -> Response:
    """Makes one call, and repeats it for up to `seconds` while the agent is unavailable."""
    path, pause, problem = socket_path(socket), _FIRST_PAUSE_SECONDS, "chancery-agent has not answered"
    try:
        async with asyncio.timeout(seconds):
            while True:
                try:
                    with closing(await Connection.open_unix(path)) as connection:
                        return await connection.unary(method, request, response_type, _METADATA)
                except UnavailableError as error:
                    problem = error.message
                await asyncio.sleep(pause)
                pause = min(2 * pause, _MAX_PAUSE_SECONDS)
    except TimeoutError:
        raise unavailable(f"{method}: {problem}") from None


def socket_path(address: str | None) -> str:
    address = address or os.environ.get("SPIFFE_ENDPOINT_SOCKET", "")
    if not address.startswith("unix:/"):
        raise ConfigurationError("set SPIFFE_ENDPOINT_SOCKET to the agent's socket, such as unix:///run/chancery-agent/public/api.sock")
    return address.removeprefix("unix:").removeprefix("//")
