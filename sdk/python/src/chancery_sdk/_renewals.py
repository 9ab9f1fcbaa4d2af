"""Renews the credentials of agents in the background."""

import asyncio
import logging
import random
import time
import weakref
from typing import TYPE_CHECKING

from .errors import ChanceryError

if TYPE_CHECKING:
    from .agent import Agent

_MIN_PAUSE_SECONDS = 0.25
_log = logging.getLogger("chancery_sdk")


class Renewals:
    """Runs one task for each agent, until its lifetime ends, its credentials expire or the program drops it."""

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def add(self, agent: Agent) -> None:
        """Starts the agent's task, unless it runs."""
        spiffe_id = agent.spiffe_id
        if spiffe_id in self._tasks and not self._tasks[spiffe_id].done():
            return

        def forget(task: asyncio.Task[None]) -> None:
            if self._tasks.get(spiffe_id) is task:
                del self._tasks[spiffe_id]

        self._tasks[spiffe_id] = asyncio.create_task(_keep_renewed(weakref.ref(agent)))
        self._tasks[spiffe_id].add_done_callback(forget)

    def remove(self, agent: Agent) -> None:
        if task := self._tasks.get(agent.spiffe_id):
            task.cancel()

    async def close(self) -> None:
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def _keep_renewed(reference: weakref.ref[Agent]) -> None:
    # Only the two helpers hold the agent, so it can be freed while this task sleeps.
    while (pause := _next_pause(reference())) is not None:
        await asyncio.sleep(pause)
        await _renew(reference())


def _next_pause(agent: Agent | None) -> float | None:
    """Returns about half of the remaining time, also after a refusal: an administrator can withdraw a revocation."""
    if agent is None or agent.expires_at >= agent.ends_at:
        return None
    remaining = agent.expires_at - time.time()
    return max(remaining * random.uniform(0.4, 0.6), _MIN_PAUSE_SECONDS) if remaining > _MIN_PAUSE_SECONDS else None


async def _renew(agent: Agent | None) -> None:
    if agent is None:
        return
    is_first_failure = agent.renewal_error is None
    try:
        await agent.renew()
    except ChanceryError as error:
        _log.log(logging.WARNING if is_first_failure else logging.DEBUG, "cannot renew %s: %s", agent.spiffe_id, str(error))
