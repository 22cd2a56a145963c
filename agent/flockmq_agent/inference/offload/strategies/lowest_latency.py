"""Runs the complete model wherever it answers soonest: here, or on another device."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.inference.offload.strategies.query import Plan, answer_in_time

if TYPE_CHECKING:
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import Runner
    from flockmq_agent.inference.offload.strategies.query import Question

__all__ = ["Soonest"]


class Soonest(Plan):
    """Asks another device if it is likely to answer before this one."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner

    async def answer(self, question: Question) -> InferenceResult:
        """See `Plan.answer`."""
        wanted = question.manifest.variants[0].content.sha256
        ranked = self._runner.ranked(wanted, question.size_bytes)
        if not ranked or ranked[0].expected_ms >= question.own_ms:
            return await question.own()
        return await answer_in_time(question, self._ask(question, wanted))

    async def _ask(self, question: Question, wanted: str) -> InferenceResult:
        return question.result(await self._runner.run_elsewhere(question.job(wanted)))
