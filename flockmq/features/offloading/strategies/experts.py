"""Mixture of experts: a small local model, the gate, selects and weights expert models on other devices.

The gate sees what the device's model sees, and returns a weight for each expert. The result is the weighted mean of
the experts' answers, class by class. An expert that is late or fails is omitted, and the remaining weights are
renormalised.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import numpy as np

from flockmq.features.offloading.limits import MARGIN_MS
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.strategies.base import (
    OffloadPlan,
    answer_with_fallback,
    fallback_start_s,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.offloading.other_models.consultant import Consultant
    from flockmq.features.offloading.query import OffloadQuery
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.engine.results import InferenceResult


class ExpertsPlan(OffloadPlan):
    """Queries the experts with the highest gate weights.

    Args:
        consultant: Asks the gate and the experts.
        gate: The name of the gate model, which this device runs.
        experts: The names of the experts, in the order of the gate's output.
        at_once: Number of experts that are queried for each input.
    """

    def __init__(
        self, consultant: Consultant, gate: str, experts: Sequence[str], at_once: int
    ) -> None:
        self._consultant = consultant
        self._gate = gate
        self._experts = experts
        self._at_once = at_once

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`. The device's own model answers if no expert does."""
        return await answer_with_fallback(query, self._ask(query))

    async def _ask(self, query: OffloadQuery) -> InferenceResult:
        weights = await self._consultant.ask_gate(query, self._gate)
        chosen = [int(i) for i in np.argsort(-weights)[: self._at_once] if weights[i] > 0]
        requests = {
            asyncio.ensure_future(self._ask_expert(query, self._experts[i])): float(weights[i])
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

    async def _ask_expert(self, query: OffloadQuery, name: str) -> InferenceResult:
        return (await self._consultant.ask_expert(query, name)).result


def _combined(answers: list[tuple[float, InferenceResult]]) -> InferenceResult:
    """Return the weighted mean of the answers, with the provenance of the answer that has the largest weight."""
    total = sum(weight for weight, _ in answers)
    output: FloatArray = np.asarray(
        sum(result.output * np.float32(weight / total) for weight, result in answers), np.float32
    )
    _, first = max(answers, key=lambda answer: answer[0])
    assert first.provenance is not None, "an expert's answer has one"
    further = [
        answer.provenance.further_classes if answer.provenance else {} for _, answer in answers
    ]
    means = {name: 0.0 for scores in further for name in scores}
    for (weight, result), scores in zip(answers, further, strict=True):
        lacking = min(0.0, float(result.output.min()), *scores.values())  # see `MappedScores`
        for name in means:
            means[name] += scores.get(name, lacking) * weight / total
    provenance = first.provenance._replace(further_classes=means)
    return first._replace(output=output, provenance=provenance)
