"""Default offloading plan: runs the whole model on the device with the lowest expected latency."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.inference.offload.strategies.query import Plan, answer_in_time

if TYPE_CHECKING:
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import Runner
    from flockmq_agent.inference.offload.strategies.query import Question

__all__ = ["Soonest"]


class Soonest(Plan):
    """Offloads a query if a remote worker is expected to answer before the local model."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner

    async def answer(self, query: Question) -> InferenceResult:
        """See `OffloadPlan.answer`."""
        wanted = query.manifest.variants[0].content.sha256
        ranked = self._runner.ranked(wanted, query.size_bytes)
        if not ranked or ranked[0].expected_ms >= query.own_ms:
            return await query.own()
        return await answer_in_time(query, self._ask(query, wanted))

    async def _ask(self, query: Question, wanted: str) -> InferenceResult:
        return query.result(await self._runner.run_elsewhere(query.job(wanted)))
