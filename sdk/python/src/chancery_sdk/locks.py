"""Locked and rekeyed SPIFFE IDs, from the Workload API."""

import logging
import time
from contextlib import suppress

from cryptography import x509
from google.protobuf.message import Message

from . import _messages
from ._workload_api import Watcher
from .errors import CallError, CannotVerifyError, RevokedError, UnavailableError

_LOCKED = 2**63 - 1
# The CA sets `notBefore` this long before it issues a certificate.
_BACKDATE_SECONDS = 10
_FIRST_LIST_SECONDS = 3
# After the agent has answered that it has no locks.
_RETRY_SECONDS = 60
# After a denial. It ends with an unlock of this process's own ID, and verifiers then accept callers again.
_RETRY_DENIED_SECONDS = 0.5
_NOT_FOLLOWED = "use the source or the verifier inside `async with`"
_log = logging.getLogger("chancery_sdk")


class Locks(Watcher[_messages.WatchLocksResponse]):
    """A copy of the locked and rekeyed SPIFFE IDs. Use it with `async with`. The library's verifiers have their own.

    It refuses everybody until the first list has arrived, and while this process has no identity. It keeps the last list
    while `chancery-agent` is unavailable. The list is empty if the agent does not support locks, as SPIRE's does not.
    """

    def __init__(self, *, socket: str | None = None) -> None:
        super().__init__("/chancery.workload.v1.Locks/Watch", _messages.WatchLocksRequest(), _messages.WatchLocksResponse, socket)
        self._issued_before: dict[str, int] = {}
        # The list of the open stream. Parts of a change may be missing.
        self._received: dict[str, int] = {}
        self._ready_by: float | None = None
        self._has_logged_denial = False
        # Why the list may lack locks.
        self._doubt: str | None = _NOT_FOLLOWED

    def start(self) -> None:
        if self._task is None:
            super().start()
            self._doubt = "chancery-agent has not sent them yet"

    def check(self, spiffe_id: str, issued_at: object) -> None:
        """Raises `RevokedError` if the ID is locked, or was rekeyed after `issued_at`; `CannotVerifyError` if that is unknown.

        `issued_at` is the `iat` claim of a verified token. It counts as 0 if it is not a number.
        """
        cutoff = self._issued_before.get(spiffe_id)
        if cutoff == _LOCKED:
            raise RevokedError(f"{spiffe_id} is locked; `chancery lock list` shows the reason")
        if cutoff is not None and not (isinstance(issued_at, int | float) and issued_at >= cutoff):
            raise RevokedError(f"the credential of {spiffe_id} was issued before a rekey; get a new one")
        if self._doubt:
            raise CannotVerifyError(f"the locks are not known: {self._doubt}")

    def check_certificate(self, spiffe_id: str, certificate: x509.Certificate) -> None:
        """Like `check`, for a verified X.509-SVID with this ID."""
        self.check(spiffe_id, certificate.not_valid_before_utc.timestamp() + _BACKDATE_SECONDS)

    async def wait_briefly(self) -> None:
        """Starts the background task and waits for the first list, until 3 s after the first call. After that, `check` fails."""
        if self._ready_by is None:
            self._ready_by = time.monotonic() + _FIRST_LIST_SECONDS
        if (wait := self._ready_by - time.monotonic()) > 0:
            with suppress(UnavailableError):
                await self.wait_ready(wait)

    async def close(self) -> None:
        self._ready_by = None
        await super().close()
        self._doubt = _NOT_FOLLOWED

    def _apply(self, message: _messages.WatchLocksResponse) -> None:
        for spiffe_id in message.changes.removed:
            self._received.pop(spiffe_id, None)
        self._received.update(message.changes.issued_before)
        if not message.more:
            self._issued_before = dict(self._received)
            self._has_logged_denial, self._doubt = False, None
            self._ready.set()

    def _on_disconnect(self) -> None:
        self._received = {}

    def _on_error(self, error: Exception) -> float | None:
        code = error.code if isinstance(error, CallError) else None
        if code == "UNIMPLEMENTED":
            self._issued_before, self._doubt = {}, None
            self._ready.set()
            return _RETRY_SECONDS
        if code != "PERMISSION_DENIED":
            return None
        self._doubt = "chancery-agent sends none to a process without an identity; run `chancery-agent explain`"
        if not self._has_logged_denial:
            self._has_logged_denial = True
            _log.warning("%s: %s; this process refuses all callers while it has no identity", self._method, error)
        return _RETRY_DENIED_SECONDS


class WatcherWithLocks[Response: Message](Watcher[Response]):
    """A watcher that also follows the locks, from its first result on. Before that, the process may have no identity."""

    def __init__(self, method: str, request: Message, response_type: type[Response], socket: str | None) -> None:
        super().__init__(method, request, response_type, socket)
        self.locks = Locks(socket=socket)
        """The locks that it checks."""
        self._was_started = False

    def start(self) -> None:
        self._was_started = True
        super().start()

    async def wait_ready(self, timeout: float = 30) -> None:
        deadline = time.monotonic() + timeout
        await super().wait_ready(timeout)
        await self.locks.wait_ready(deadline - time.monotonic())

    async def close(self) -> None:
        await super().close()
        await self.locks.close()

    def _check_locks(self, spiffe_id: str, issued_at: object) -> None:
        """A verifier that takes its keys from elsewhere has no agent."""
        if self._was_started:
            self.locks.check(spiffe_id, issued_at)

    def _set_ready(self) -> None:
        self.locks.start()
        self._ready.set()
