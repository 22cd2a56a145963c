"""Asks several devices for the same answer, and takes what most of them agree on.

Devices with different runtimes give slightly different answers, so two agree if they differ by at most the tolerance of
the manifest's sample. A device whose answer contradicts the majority is trusted less.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Literal

import numpy as np

from flockmq_agent.inference.offload.serving.served_model import Refusal
from flockmq_agent.inference.offload.strategies.query import Plan, answer_in_time
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import Job, Runner
    from flockmq_agent.inference.offload.scheduling.remote_workers import Helper, Helpers
    from flockmq_agent.inference.offload.strategies.query import Question

__all__ = ["Voting", "majority"]

logger = get_logger(__name__)


def majority(answers: Sequence[FloatArray], tolerance: float, voters: int) -> list[int]:
    """Return the index of an answer that more than half of all voters agree with, then theirs; empty if none yet."""
    for index, answer in enumerate(answers):
        agreeing = [
            other
            for other in range(len(answers))
            if other != index and _agree(answer, answers[other], tolerance)
        ]
        if 2 * (len(agreeing) + 1) > voters:
            return [index, *agreeing]
    return []


class Voting(Plan):
    """Lets this device and others vote.

    Args:
        runner: Asks the others.
        helpers: Learns whose answers were wrong.
        voters: How many devices vote, this one included.
        combine: `vote` returns one of the answers that agree, `median` their median for each value.
    """

    def __init__(
        self, runner: Runner, helpers: Helpers, voters: int, combine: Literal["vote", "median"]
    ) -> None:
        self._runner = runner
        self._helpers = helpers
        self._voters = voters
        self._combine = combine
        self._votes: set[asyncio.Future[InferenceResult]] = set()
        """Requests on their way; some outlast the decision."""

    async def answer(self, question: Question) -> InferenceResult:
        """See `Plan.answer`. Without a majority in time this device's own answer counts."""
        wanted = question.manifest.variants[0].content.sha256
        helpers = self._runner.ranked(wanted, question.size_bytes)[: self._voters - 1]
        if len(helpers) < 2:
            return await question.own()  # one other device cannot tell who is wrong
        return await answer_in_time(question, self._vote(question, wanted, helpers))

    async def _vote(
        self, question: Question, wanted: str, helpers: list[Helper]
    ) -> InferenceResult:
        job = question.job(wanted)
        chosen: asyncio.Future[FloatArray] = asyncio.get_running_loop().create_future()
        votes = {question.own(), *(self._ask(question, each, job, chosen) for each in helpers)}
        waiting = votes
        results: list[InferenceResult] = []
        while waiting:
            done, waiting = await asyncio.wait(waiting, return_when="FIRST_COMPLETED")
            results += [vote.result() for vote in done if vote.exception() is None]
            outputs = [result.output for result in results]
            agreeing = majority(outputs, question.manifest.sample.tolerance, len(votes))
            if agreeing:
                output = outputs[agreeing[0]]
                if self._combine == "median":
                    alike = [outputs[index] for index in agreeing]
                    output = np.median(alike, axis=0).astype(np.float32)
                chosen.set_result(output)
                return results[agreeing[0]]._replace(output=output)
        raise Refusal("failed", f"{len(results)} of {len(votes)} devices answered, and disagree")

    def _ask(
        self, question: Question, helper: Helper, job: Job, chosen: asyncio.Future[FloatArray]
    ) -> asyncio.Future[InferenceResult]:
        """Ask one device. Its answer is compared with the chosen one, even if it comes later."""

        def judge(chosen: asyncio.Future[FloatArray]) -> None:
            # Each answer may be off by the tolerance, in either direction.
            tolerance = 2 * question.manifest.sample.tolerance
            if not _agree(vote.result().output, chosen.result(), tolerance):
                logger.warning("%s gave a wrong answer; it is not asked for now", helper.device)
                self._helpers.on_wrong_answer(helper.device, time.monotonic())

        def compare(vote: asyncio.Future[InferenceResult]) -> None:
            self._votes.discard(vote)
            if not vote.cancelled() and vote.exception() is None:
                chosen.add_done_callback(judge)

        async def ask() -> InferenceResult:
            return question.result(await self._runner.ask(helper, job))

        vote = asyncio.ensure_future(ask())
        self._votes.add(vote)
        vote.add_done_callback(compare)
        return vote


def _agree(one: FloatArray, other: FloatArray, tolerance: float) -> bool:
    return float(np.max(np.abs(one - other))) <= tolerance
