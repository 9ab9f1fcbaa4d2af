"""The revocations of swarms, from the Workload API."""

import asyncio
import re
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from . import _messages
from ._workload_api import Watcher

# Twice as many as a cluster has.
_MAX_REVOCATIONS = 200_000
# By `until` all credentials of a revocation have expired. The margin is for differences between clocks.
_CLOCK_MARGIN_SECONDS = 60
_SWEEP_SECONDS = 10
# How long after its start, or after the loss of its agent, a server holds requests instead of refusing them.
_RECONNECT_SECONDS = 10
# How long it holds each one. HTTP clients often give up after 5 s, and would then miss the reason.
_HOLD_SECONDS = 4
_USER_SEGMENT = re.compile(r"user-[a-z2-7]{26}")


class Revocations(Watcher[_messages.WatchRevocationsResponse]):
    """A copy of the revocations that are in force. Use it with `async with`.

    `chancery-agent` confirms the list every 2 s, and needs up to 8 s to replace a node that hangs. The copy counts as
    current for `max_silence` seconds after a confirmation. `on_change` receives each revoked or withdrawn ID.
    """

    def __init__(
        self,
        *,
        socket: str | None = None,
        max_silence: float = 10,
        on_change: Callable[[Literal["revocation", "withdrawal"], str], None] | None = None,
    ) -> None:
        method = "/chancery.workload.v1.Revocations/Watch"
        super().__init__(method, _messages.WatchRevocationsRequest(), _messages.WatchRevocationsResponse, socket)
        self.issuer_prefix = ""
        """`<jwt_issuer>/swarms/` of the cluster whose revocations arrive here. Empty if it is not known."""
        self._max_silence = max_silence
        self._on_change = on_change or (lambda _event, _id: None)
        self._revoked: dict[str, _Revocation] = {}
        self._current_until = 0.0
        self._incomplete_until = 0
        self._swept_at = 0.0
        self._holds_until = 0.0
        self._is_confirmed = asyncio.Event()

    def start(self) -> None:
        if self._task is None:
            super().start()
            self._holds_until = time.monotonic() + _RECONNECT_SECONDS
            self._is_confirmed = asyncio.Event()

    async def wait_for_agent(self) -> None:
        """Waits for up to 4 s if `chancery-agent` may be starting. Call it before `is_current`, so that requests survive a restart."""
        if not self._is_confirmed.is_set() and (wait := min(self._holds_until - time.monotonic(), _HOLD_SECONDS)) > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_confirmed.wait(), wait)

    def is_current(self) -> bool:
        """Returns whether the cluster has lately confirmed that no revocation is missing. If not, refuse all agents."""
        return seconds_since_boot() < self._current_until and time.time() > self._incomplete_until

    def covers(self, spiffe_id: str) -> bool:
        """Returns whether this agent, an ancestor, its task, its user or its swarm is revoked."""
        return any(candidate in self._revoked for candidate in _revocable_ids(spiffe_id))

    def _apply(self, message: _messages.WatchRevocationsResponse) -> None:
        self._sweep()
        for withdrawal in message.withdrawals:
            known = self._revoked.get(withdrawal.id)
            if known and known.revoked_at <= withdrawal.withdrawn_at:
                del self._revoked[withdrawal.id]
                self._on_change("withdrawal", withdrawal.id)
        for revocation in message.revocations:
            self._add(revocation)
        self.issuer_prefix = message.issuer_prefix
        if message.current:
            self._ready.set()
            if not message.stale:
                self._current_until = seconds_since_boot() + self._max_silence
                self._is_confirmed.set()

    def _on_disconnect(self) -> None:
        self._current_until = 0.0
        if self._is_confirmed.is_set():
            self._is_confirmed.clear()
            self._holds_until = time.monotonic() + _RECONNECT_SECONDS

    def _add(self, revocation: _messages.Revocation) -> None:
        forget_at = revocation.until + _CLOCK_MARGIN_SECONDS
        if revocation.id not in self._revoked and len(self._revoked) >= _MAX_REVOCATIONS:
            self._incomplete_until = max(self._incomplete_until, forget_at)
            return
        known = self._revoked.get(revocation.id, _Revocation(0, 0))
        self._revoked[revocation.id] = _Revocation(max(known.revoked_at, revocation.revoked_at), max(known.forget_at, forget_at))
        self._on_change("revocation", revocation.id)

    def _sweep(self) -> None:
        if seconds_since_boot() >= self._swept_at + _SWEEP_SECONDS:
            self._swept_at, now = seconds_since_boot(), time.time()
            self._revoked = {key: known for key, known in self._revoked.items() if known.forget_at > now}


def seconds_since_boot() -> float:
    """Unlike `time.monotonic`, this counts the time in which the host was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class _Revocation(NamedTuple):
    revoked_at: int
    forget_at: int


def _revocable_ids(spiffe_id: str) -> Iterator[str]:
    """Yields the ID and its ancestors. For `<prefix>/<task>/user-<hash>` it also yields `<prefix>/user-<hash>`."""
    parts = spiffe_id.split("/")
    for index in range(3, len(parts)):  # The path begins after `spiffe:`, an empty part and the trust domain.
        yield "/".join(parts[: index + 1])
        if index > 3 and _USER_SEGMENT.fullmatch(parts[index]):
            yield "/".join([*parts[: index - 1], parts[index]])
