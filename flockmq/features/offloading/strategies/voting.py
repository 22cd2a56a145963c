"""Majority voting: runs the same input on several devices, and uses the answer on which most of them agree.

Different runtimes give slightly different answers, so two answers agree if they differ by at most the tolerance of the
manifest's sample. A device whose answer contradicts the majority is suspended for a while, unless no device of
that majority has its architecture: processors round differently, which a quantised network may amplify far beyond the
tolerance.
"""

from __future__ import annotations

import asyncio
import platform
import time
from typing import TYPE_CHECKING, Literal, NamedTuple

import numpy as np

from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.strategies.base import OffloadPlan, answer_with_fallback
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.offloading.query import OffloadQuery
    from flockmq.features.offloading.runner import InferenceJob, JobRunner
    from flockmq.features.offloading.scheduling.worker_selection import (
        RemoteWorker,
        RemoteWorkerSelector,
    )
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.engine.results import InferenceResult

logger = get_logger(__name__)


def majority(answers: Sequence[FloatArray], tolerance: float, voters: int) -> list[int]:
    """Return the indices of a majority: one answer, then those that agree with it. Empty if there is none yet."""
    for index, answer in enumerate(answers):
        agreeing = [
            other
            for other in range(len(answers))
            if other != index and _agree(answer, answers[other], tolerance)
        ]
        if 2 * (len(agreeing) + 1) > voters:
            return [index, *agreeing]
    return []


class _Decision(NamedTuple):
    output: FloatArray
    machines: set[str]
    """The architectures of the devices that gave this output."""


class VotingPlan(OffloadPlan):
    """Takes a majority vote among this device and remote workers.

    Args:
        runner: Sends the requests.
        selector: Is told which workers gave wrong answers.
        voters: Number of voting devices, including this device.
        combine: `vote` returns one of the agreeing answers, `median` their element-wise median.
    """

    def __init__(
        self,
        runner: JobRunner,
        selector: RemoteWorkerSelector,
        voters: int,
        combine: Literal["vote", "median"],
    ) -> None:
        self._runner = runner
        self._selector = selector
        self._voters = voters
        self._combine = combine
        self._votes: set[asyncio.Future[InferenceResult]] = set()
        """Requests in flight; some finish after the decision."""

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`. Without a majority by the deadline, the local model's answer is used."""
        model_id = query.manifest.variants[0].content.sha256
        workers = self._runner.ranked(model_id, query.size_bytes)[: self._voters - 1]
        if len(workers) < 2:
            return await query.own()  # two voters cannot determine which of them is wrong
        return await answer_with_fallback(query, self._vote(query, model_id, workers))

    async def _vote(
        self, query: OffloadQuery, model_id: str, workers: list[RemoteWorker]
    ) -> InferenceResult:
        job = query.job(model_id)
        chosen: asyncio.Future[_Decision] = asyncio.get_running_loop().create_future()
        machines = {query.own(): platform.machine()}
        machines |= {self._ask(query, each, job, chosen): each.offer.machine for each in workers}
        waiting = set(machines)
        votes: list[asyncio.Future[InferenceResult]] = []
        while waiting:
            done, waiting = await asyncio.wait(waiting, return_when="FIRST_COMPLETED")
            votes += [vote for vote in done if vote.exception() is None]
            outputs = [vote.result().output for vote in votes]
            agreeing = majority(outputs, query.manifest.sample.tolerance, len(machines))
            if agreeing:
                output = outputs[agreeing[0]]
                if self._combine == "median":
                    alike = [outputs[index] for index in agreeing]
                    output = np.median(alike, axis=0).astype(np.float32)
                chosen.set_result(_Decision(output, {machines[votes[at]] for at in agreeing}))
                return votes[agreeing[0]].result()._replace(output=output)
        raise JobRefusedError(
            "failed", f"{len(votes)} of {len(machines)} devices answered, and disagree"
        )

    def _ask(
        self,
        query: OffloadQuery,
        worker: RemoteWorker,
        job: InferenceJob,
        chosen: asyncio.Future[_Decision],
    ) -> asyncio.Future[InferenceResult]:
        """Request one worker's vote. It is checked against the majority even if it arrives after the decision."""

        def check_vote(chosen: asyncio.Future[_Decision]) -> None:
            output, machines = chosen.result()
            if worker.offer.machine and worker.offer.machine not in machines:
                return
            # Each answer may be off by the tolerance, in either direction.
            tolerance = 2 * query.manifest.sample.tolerance
            if not _agree(vote.result().output, output, tolerance):
                logger.warning("%s gave a wrong answer; it is not asked for now", worker.device)
                self._selector.on_wrong_answer(worker.device, time.monotonic())

        def compare(vote: asyncio.Future[InferenceResult]) -> None:
            self._votes.discard(vote)
            if not vote.cancelled() and vote.exception() is None:
                chosen.add_done_callback(check_vote)

        async def ask() -> InferenceResult:
            return query.result(await self._runner.ask(worker, job))

        vote = asyncio.ensure_future(ask())
        self._votes.add(vote)
        vote.add_done_callback(compare)
        return vote


def _agree(one: FloatArray, other: FloatArray, tolerance: float) -> bool:
    return float(np.max(np.abs(one - other))) <= tolerance
