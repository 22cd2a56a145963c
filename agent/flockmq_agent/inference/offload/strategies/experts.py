"""Mixture of experts: a small local model, the gate, selects and weights expert models on other devices.

The gate gets the same input as the device's model, and returns a weight for each expert. The result is the weighted
mean of the experts' answers. An expert that is late or fails is omitted, and the remaining weights are renormalised.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.inference.offload.limits import MARGIN_MS
from flockmq_agent.inference.offload.serving.served_model import JobRefusedError
from flockmq_agent.inference.offload.strategies.base import (
    OffloadPlan,
    answer_with_fallback,
    fallback_start_s,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import InferenceJob, JobRunner
    from flockmq_agent.inference.offload.strategies.base import OffloadQuery

__all__ = ["ExpertsPlan"]


class ExpertsPlan(OffloadPlan):
    """Queries the experts with the highest gate weights.

    Args:
        runner: Runs the gate and sends the requests.
        gate: The name of the gate model, which this device runs.
        experts: The names of the experts, in the order of the gate's output.
        at_once: Number of experts that are queried for each input.
    """

    def __init__(self, runner: JobRunner, gate: str, experts: Sequence[str], at_once: int) -> None:
        self._runner = runner
        self._gate = gate
        self._experts = experts
        self._at_once = at_once

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`. The device's own model answers if no expert does."""
        return await answer_with_fallback(query, self._ask(query))

    async def _ask(self, query: OffloadQuery) -> InferenceResult:
        job = query.job(model=self._gate)._replace(here=1, purpose=None)
        gate = await self._runner.run(job)
        weights = gate.values().ravel()
        if len(weights) != len(self._experts):
            text = f"the gate {self._gate} returns {len(weights)} weights for {len(self._experts)} experts"
            raise JobRefusedError("failed", text)
        chosen = [int(i) for i in np.argsort(-weights)[: self._at_once] if weights[i] > 0]
        requests = {
            asyncio.ensure_future(self._ask_expert(query, job, self._experts[i])): float(weights[i])
            for i in chosen
        }
        if not requests:
            raise JobRefusedError("failed", f"the gate {self._gate} chose no expert")
        # Stop waiting just before the local fallback would start.
        latest_s = fallback_start_s(query) - MARGIN_MS / 1000
        now_s = time.monotonic()
        if latest_s <= now_s:  # the fallback is already running
            latest_s = query.due_s
        try:
            done, _ = await asyncio.wait(requests, timeout=max(0.0, latest_s - now_s))
        finally:
            for task in requests:
                task.cancel()
        answers = [(requests[task], task.result()) for task in done if task.exception() is None]
        if not answers:
            raise JobRefusedError("late", "no expert has answered")
        return _combined(answers)

    async def _ask_expert(
        self, query: OffloadQuery, job: InferenceJob, name: str
    ) -> InferenceResult:
        return query.result(await self._runner.run(job._replace(model=name, here=0)))


def _combined(answers: list[tuple[float, InferenceResult]]) -> InferenceResult:
    """Return the weighted mean of the answers, with the provenance of the answer that has the largest weight."""
    total = sum(weight for weight, _ in answers)
    output: FloatArray = np.asarray(
        sum(result.output * np.float32(weight / total) for weight, result in answers), np.float32
    )
    _, first = max(answers, key=lambda answer: answer[0])
    return first._replace(output=output)
