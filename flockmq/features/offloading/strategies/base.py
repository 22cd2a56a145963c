"""The interface of offloading plans, the query that they answer, and the fallback to the local model."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Protocol

from flockmq.features.offloading.limits import MARGIN_MS
from flockmq.features.offloading.query import OffloadQuery, _log_defect

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from flockmq_agent.engine.results import InferenceResult


class OffloadPlan(Protocol):
    """A strategy for answering queries with the help of other devices."""

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """Return an answer by the deadline, from the device's own model if no other device answers.

        Raises:
            InferenceError: Neither another device nor the local model produced an answer.
        """


def fallback_start_s(query: OffloadQuery) -> float:
    """Return the time at which the local model must start if no other device has answered.

    A model that is too slow to meet the deadline starts at the deadline. If it started earlier, it would run for every
    query, mostly in vain.
    """
    if time.monotonic() + query.own_ms / 1000 > query.due_s:
        return query.due_s
    return query.due_s - (query.own_ms + MARGIN_MS) / 1000


async def answer_with_fallback(
    query: OffloadQuery, remote_request: Coroutine[None, None, InferenceResult]
) -> InferenceResult:
    """Return the remote answer, or the local model's answer if the remote request fails or takes too long.

    Args:
        query: The input and its deadline.
        remote_request: Obtains the answer from other devices.

    Raises:
        InferenceError: The local model failed too.
    """
    remote = asyncio.ensure_future(remote_request)
    remote.add_done_callback(_log_defect)
    if not query.own_ms:
        query.own()  # the fallback's run time is unknown, so start it now
    try:
        left_s = fallback_start_s(query) - time.monotonic()
        await asyncio.wait({remote}, timeout=max(0.0, left_s))
        if not _answered(remote):
            waiting = {query.own(), remote}
            while waiting and not _answered(remote) and not _answered(query.own()):
                _, waiting = await asyncio.wait(waiting, return_when="FIRST_COMPLETED")
        return remote.result() if _answered(remote) else query.own().result()
    finally:
        remote.cancel()


def _answered(task: asyncio.Future[InferenceResult]) -> bool:
    """Return whether a task has finished successfully."""
    return task.done() and not task.cancelled() and task.exception() is None
