"""Runs a device's models in its own process, so that an inference takes no virtual time."""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING, Final, Self
from unittest.mock import patch

from flockmq_agent.core.interfaces.backend import RuntimeUnavailable
from flockmq_agent.engine import inference_client
from flockmq_agent.engine.runtimes.registry import find_runtime
from flockmq_agent.engine.worker.main import ModelWorker
from flockmq_agent.engine.worker.protocol import Verb, WorkerMessage

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from flockmq_agent.engine.urgency import Urgency
    from flockmq_agent.engine.worker.settings import WorkerSettings

__all__ = ["inline_workers"]

INFERENCE_NS: Final = 100_000
"""The time that each inference reports. The real one differs between runs, and could decide a rollout."""


def inline_workers() -> AbstractContextManager[object]:
    """Let each inference client that starts meanwhile use a worker in this process."""
    return patch.object(inference_client, "WorkerProcess", _InlineWorker)


class _InlineWorker:
    """Has the methods of `WorkerProcess`, which documents them."""

    pid = None

    def __init__(self, worker: ModelWorker, runtime: str) -> None:
        self._worker, self.runtime = worker, runtime
        self.lost = asyncio.Event()
        self._lost_reason = ""

    @classmethod
    async def start(cls, _: object, memory: int, settings: WorkerSettings, __: object) -> Self:
        worker = ModelWorker(settings, memory, find_runtime)
        greeting = worker.ready_message()
        if greeting.verb is Verb.UNAVAILABLE:
            raise RuntimeUnavailable(greeting.text)
        return cls(worker, greeting.text)

    async def request(
        self,
        verb: Verb,
        _timeout_s: float,
        *,
        value: int = 0,
        text: str = "",
        file: int | None = None,
        urgency: Urgency | None = None,
    ) -> WorkerMessage:
        request = WorkerMessage(verb, 0, value, text.encode())
        if file is not None:
            return self._worker.load(request, [os.dup(file)])
        if urgency is not None:
            urgency.meanwhile()
        reply = self._worker.invoke(request)
        await asyncio.sleep(0)  # a queue of readings must not keep the event loop to itself
        return reply._replace(value=INFERENCE_NS) if reply.verb is Verb.DONE else reply

    def kill(self, reason: str) -> None:
        self._lost_reason = reason
        self.lost.set()

    async def wait_lost(self) -> str:
        await self.lost.wait()
        return self._lost_reason

    async def close(self) -> None:
        self.kill("was closed")
