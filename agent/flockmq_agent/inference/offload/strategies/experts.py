"""Lets a small model here, the gate, choose experts: models on other devices, whose answers are added by its weights.

The gate takes the same input as the device's model, and returns a weight for each expert. An expert that is late or
fails is left out, and the other weights count for more.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.inference.offload.limits import MARGIN_MS
from flockmq_agent.inference.offload.serving.served_model import Refusal
from flockmq_agent.inference.offload.strategies.query import Plan, answer_in_time, own_begins_s

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import Job, Runner
    from flockmq_agent.inference.offload.strategies.query import Question

__all__ = ["Experts"]


class Experts(Plan):
    """Asks the experts that the gate chooses.

    Args:
        runner: Asks them.
        gate: The name of the gate, which this device runs.
        experts: The names of the experts, in the order of the gate's output.
        at_once: How many of them are asked.
    """

    def __init__(self, runner: Runner, gate: str, experts: Sequence[str], at_once: int) -> None:
        self._runner = runner
        self._gate = gate
        self._experts = experts
        self._at_once = at_once

    async def answer(self, question: Question) -> InferenceResult:
        """See `Plan.answer`. The device's own model answers if no expert does."""
        return await answer_in_time(question, self._ask(question))

    async def _ask(self, question: Question) -> InferenceResult:
        job = question.job(model=self._gate)._replace(here=1, purpose=None)
        gate = await self._runner.run(job)
        weights = gate.values().ravel()
        if len(weights) != len(self._experts):
            text = f"the gate {self._gate} returns {len(weights)} weights for {len(self._experts)} experts"
            raise Refusal("failed", text)
        chosen = [int(i) for i in np.argsort(-weights)[: self._at_once] if weights[i] > 0]
        asked = {
            asyncio.ensure_future(self._ask_expert(question, job, self._experts[i])): float(
                weights[i]
            )
            for i in chosen
        }
        if not asked:
            raise Refusal("failed", f"the gate {self._gate} chose no expert")
        # The device's own model begins a little later.
        latest_s = own_begins_s(question) - MARGIN_MS / 1000
        now_s = time.monotonic()
        if latest_s <= now_s:  # it runs already
            latest_s = question.due_s
        try:
            done, _ = await asyncio.wait(asked, timeout=max(0.0, latest_s - now_s))
        finally:
            for task in asked:
                task.cancel()
        answers = [(asked[task], task.result()) for task in done if task.exception() is None]
        if not answers:
            raise Refusal("late", "no expert has answered")
        return _combined(answers)

    async def _ask_expert(self, question: Question, job: Job, name: str) -> InferenceResult:
        return question.result(await self._runner.run(job._replace(model=name, here=0)))


def _combined(answers: list[tuple[float, InferenceResult]]) -> InferenceResult:
    """Return the mean of answers by their weights. The one with the greatest weight gives its name."""
    total = sum(weight for weight, _ in answers)
    output: FloatArray = np.asarray(
        sum(result.output * np.float32(weight / total) for weight, result in answers), np.float32
    )
    _, first = max(answers, key=lambda answer: answer[0])
    return first._replace(output=output)
