"""Split inference: runs a model in stages on several devices.

Use it if raw data must not leave this device, or if another device needs the result.
"""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING

from flockmq_agent.inference.offload.strategies.base import OffloadPlan, answer_with_fallback

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import JobRunner
    from flockmq_agent.inference.offload.strategies.base import OffloadQuery

__all__ = ["StagedPlan"]


class StagedPlan(OffloadPlan):
    """Runs the first stages locally and offloads the rest. The whole model runs locally as the fallback.

    Args:
        runner: Runs the stages.
        names: The stages that must run locally. Their inputs never leave the device.
    """

    def __init__(self, runner: JobRunner, names: Collection[str]) -> None:
        self._runner = runner
        self._names = names

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`."""
        stages = query.manifest.stages
        here = list(takewhile(lambda stage: stage.name in self._names, stages))
        if not here or any(self._runner.served(stage.id) is None for stage in here):
            return await query.own()  # this version has no stages, or they are not loaded yet
        ids = [stage.id for stage in stages]
        return await answer_with_fallback(query, self._ask(query, ids, len(here)))

    async def _ask(self, query: OffloadQuery, stages: list[str], here: int) -> InferenceResult:
        job = query.job(*stages)._replace(here=here)
        return query.result(await self._runner.run(job))
