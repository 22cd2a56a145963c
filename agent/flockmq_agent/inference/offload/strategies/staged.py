"""Runs a model in stages on several devices, for raw data that must stay here or a result that is needed elsewhere."""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING

from flockmq_agent.inference.offload.strategies.query import Plan, answer_in_time

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import Runner
    from flockmq_agent.inference.offload.strategies.query import Question

__all__ = ["InStages"]


class InStages(Plan):
    """Runs the first stages here, and hands the rest on. The complete model answers if nobody takes it.

    Args:
        runner: Runs them.
        names: The stages that run here. What they take never leaves the device.
    """

    def __init__(self, runner: Runner, names: Collection[str]) -> None:
        self._runner = runner
        self._names = names

    async def answer(self, question: Question) -> InferenceResult:
        """See `Plan.answer`."""
        stages = question.manifest.stages
        here = list(takewhile(lambda stage: stage.name in self._names, stages))
        if not here or any(self._runner.served(stage.id) is None for stage in here):
            return await question.own()  # this version was not cut, or its stages are not here yet
        ids = [stage.id for stage in stages]
        return await answer_in_time(question, self._ask(question, ids, len(here)))

    async def _ask(self, question: Question, stages: list[str], here: int) -> InferenceResult:
        job = question.job(*stages)._replace(here=here)
        return question.result(await self._runner.run(job))
