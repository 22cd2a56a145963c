"""Default offloading plan: offloads the whole model if a remote worker is expected to answer before the local one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.features.offloading.strategies.base import OffloadPlan, answer_with_fallback

if TYPE_CHECKING:
    from flockmq.features.offloading.query import OffloadQuery
    from flockmq.features.offloading.runner import JobRunner
    from flockmq_agent.engine.results import InferenceResult


class LowestLatencyPlan(OffloadPlan):
    """Offloads a query if a remote worker is expected to answer before the local model."""

    def __init__(self, runner: JobRunner) -> None:
        self._runner = runner

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`."""
        model_id = query.manifest.variants[0].content.sha256
        ranked = self._runner.ranked(model_id, query.size_bytes)
        if not ranked or ranked[0].expected_ms >= query.own_ms:
            return await query.own()
        return await answer_with_fallback(query, self._ask(query, model_id))

    async def _ask(self, query: OffloadQuery, model_id: str) -> InferenceResult:
        return query.result(await self._runner.run_remotely(query.job(model_id)))
