"""A gRPC client for asyncio, on the HTTP/2 library `h2`.

`grpcio` accepts a server only by its host name, and the nodes have only a SPIFFE ID. The public interface of `grpclib`
hides the trailer `grpc-retry-pushback-ms`.
"""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress
from typing import cast
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from google.protobuf.message import DecodeError, Message

from .errors import CallError, LimitReachedError, PermissionDeniedError, UnauthenticatedError, UnavailableError

MAX_BUFFER_BYTES = 64 << 20
_PREFIX_BYTES = 5
_CODES = (
    "OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS",
    "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED",
    "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED",
)  # fmt: skip
_CODE_BY_NUMBER = {str(number): code for number, code in enumerate(_CODES)}
_ERROR_BY_CODE: dict[str, type[CallError]] = {
    "PERMISSION_DENIED": PermissionDeniedError,
    "UNAUTHENTICATED": UnauthenticatedError,
    "RESOURCE_EXHAUSTED": LimitReachedError,
    "UNAVAILABLE": UnavailableError,
    "DEADLINE_EXCEEDED": UnavailableError,
    "CANCELLED": UnavailableError,
}


class Connection(asyncio.Protocol):
    """One HTTP/2 connection. Many calls can use it at once."""

    def __init__(self, name: str, scheme: str) -> None:
        self._name = name
        self._scheme = scheme
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True, header_encoding="latin-1"))
        self._calls: dict[int, _Call] = {}
        self._failure: str | None = None
        self._is_draining = False

    @classmethod
    async def open_tls(cls, host: str, port: int, tls: ssl.SSLContext) -> Connection:
        connection = cls(f"{host}:{port}", "https")
        try:
            await asyncio.get_running_loop().create_connection(lambda: connection, host, port, ssl=tls)
        except OSError as error:
            raise unavailable(f"cannot connect to {host}:{port}: {error}") from error
        return connection

    @classmethod
    async def open_unix(cls, path: str) -> Connection:
        connection = cls(path, "http")
        try:
            await asyncio.get_running_loop().create_unix_connection(lambda: connection, path)
        except OSError as error:
            raise unavailable(f"cannot connect to {path}: {error}") from error
        return connection

    @property
    def is_open(self) -> bool:
        return self._failure is None and not self._is_draining

    async def unary[Response: Message](
        self, method: str, request: Message, response_type: type[Response], metadata: Iterable[tuple[str, str]] = ()
    ) -> Response:
        response = None
        async with aclosing(self.stream(method, request, response_type, metadata)) as messages:
            async for message in messages:
                if response is not None:
                    raise CallError("INTERNAL", f"{self._name} sent more than one response")
                response = message
        if response is None:
            raise CallError("INTERNAL", f"{self._name} sent no response")
        return response

    async def stream[Response: Message](
        self, method: str, request: Message, response_type: type[Response], metadata: Iterable[tuple[str, str]] = ()
    ) -> AsyncGenerator[Response]:
        """Sends one request and yields the responses. Close the generator to cancel the call."""
        call, stream_id = _Call(), 0
        try:
            if self._failure:
                raise unavailable(self._failure)
            stream_id = self._h2.get_next_available_stream_id()
            self._calls[stream_id] = call
            target = [(":method", "POST"), (":scheme", self._scheme), (":authority", "localhost"), (":path", method)]
            self._h2.send_headers(stream_id, [*target, ("te", "trailers"), ("content-type", "application/grpc"), *metadata])
            await self._send(stream_id, call, request.SerializeToString(deterministic=True))
            while True:
                if (payload := take_message(call.received)) is not None:
                    yield response_type.FromString(payload)
                elif call.has_ended:
                    break
                else:
                    await call.wait()
            if error := call.error():
                raise error
        except h2.exceptions.H2Error as error:
            raise unavailable(f"HTTP/2 error with {self._name}: {error!r}") from error
        except DecodeError as error:
            raise CallError("INTERNAL", f"{self._name} sent a response that is not valid") from error
        finally:
            self._release(stream_id)

    def drain(self) -> None:
        """Closes the connection when its calls have ended."""
        self._is_draining = True
        if not self._calls:
            self.close()

    def close(self) -> None:
        self._fail(f"the connection to {self._name} was closed")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._h2.initiate_connection()
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(f"the connection to {self._name} was lost" + (f": {exc}" if exc else ""))

    def data_received(self, data: bytes) -> None:
        try:
            for event in self._h2.receive_data(data):
                self._handle(event)
        except h2.exceptions.H2Error as error:
            # A server that stops sends GOAWAY and then PING, which `h2` refuses.
            is_goodbye = "RECV_PING in state ConnectionState.CLOSED" in str(error)
            self._fail(f"{self._name} closed the connection" if is_goodbye else f"HTTP/2 error with {self._name}: {error!r}")
        self._flush()

    def _handle(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ConnectionTerminated):
            self._fail(f"{self._name} closed the connection")
        elif isinstance(event, h2.events.WindowUpdated | h2.events.RemoteSettingsChanged):
            for waiting in self._calls.values():
                waiting.changed.set()
        elif isinstance(event, h2.events.DataReceived):
            self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        if call := self._calls.get(getattr(event, "stream_id", 0)):
            call.handle(event)

    async def _send(self, stream_id: int, call: _Call, payload: bytes) -> None:
        rest = b"\0" + len(payload).to_bytes(4, "big") + payload
        # A server can refuse a call before it has read the request.
        while rest and not call.has_ended:
            size = min(len(rest), self._h2.local_flow_control_window(stream_id), self._h2.max_outbound_frame_size)
            if size > 0:
                self._h2.send_data(stream_id, rest[:size], end_stream=size == len(rest))
                rest = rest[size:]
            self._flush()
            if size <= 0:
                await call.wait()

    def _release(self, stream_id: int) -> None:
        if self._calls.pop(stream_id, None):
            with suppress(h2.exceptions.H2Error):  # Both sides have ended the stream.
                self._h2.reset_stream(stream_id, error_code=8)  # CANCEL
            self._flush()
        if self._is_draining:
            self.drain()

    def _flush(self) -> None:
        if (data := self._h2.data_to_send()) and not self._failure:
            self._transport.write(data)

    def _fail(self, reason: str) -> None:
        if not self._failure:
            self._failure = reason
            self._transport.abort()
            for call in self._calls.values():
                call.end(reason)


def unavailable(message: str) -> UnavailableError:
    return UnavailableError("UNAVAILABLE", message)


def take_message(buffer: bytearray) -> bytes | None:
    """Removes the first message from the buffer and returns it. Returns None if it is not complete."""
    if len(buffer) < _PREFIX_BYTES:
        return None
    end = _PREFIX_BYTES + int.from_bytes(buffer[1:_PREFIX_BYTES], "big")
    if buffer[0] != 0 or end > MAX_BUFFER_BYTES:
        raise CallError("INTERNAL", "the server sent a message that is compressed or too large")
    if len(buffer) < end:
        return None
    payload = bytes(buffer[_PREFIX_BYTES:end])
    del buffer[:end]
    return payload


def status_error(headers: dict[str, str]) -> CallError | None:
    """Returns the error that the headers and trailers of a complete response report."""
    if "grpc-status" not in headers:
        return unavailable(f"the response has no gRPC status; its HTTP status is {headers.get(':status')}")
    code = _CODE_BY_NUMBER.get(headers["grpc-status"], "UNKNOWN")
    if code == "OK":
        return None
    error = _ERROR_BY_CODE.get(code, CallError)(code, unquote(headers.get("grpc-message", "")))
    if isinstance(error, LimitReachedError):
        # gRFC A6: a value that is negative or not a number means "do not retry".
        pushback = headers.get("grpc-retry-pushback-ms", "1000")
        if pushback.isascii() and pushback.isdigit() and len(pushback) <= 12:
            error.retry_after = int(pushback) / 1000
    return error


class _Call:
    """What the server has sent for one call."""

    def __init__(self) -> None:
        self.received = bytearray()
        self.changed = asyncio.Event()
        self.has_ended = False
        self._headers: dict[str, str] = {}
        self._failure: str | None = None

    def handle(self, event: h2.events.Event) -> None:
        if self.has_ended:
            return
        if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
            self._headers.update((str(name), str(value)) for name, value in event.headers)
        elif isinstance(event, h2.events.DataReceived):
            self.received += event.data
            if len(self.received) > MAX_BUFFER_BYTES:
                self.end("the server sent more messages than this process could read")
        elif isinstance(event, h2.events.StreamEnded):
            self.end(None)
        elif isinstance(event, h2.events.StreamReset):
            self.end("the server reset the stream")
        self.changed.set()

    def end(self, failure: str | None) -> None:
        if not self.has_ended:
            self.has_ended, self._failure = True, failure
            self.changed.set()

    def error(self) -> CallError | None:
        return unavailable(self._failure) if self._failure else status_error(self._headers)

    async def wait(self) -> None:
        self.changed.clear()
        await self.changed.wait()
