"""Lets the device's own small model answer, and asks a larger one only where the small one is least sure."""

from __future__ import annotations

import bisect
import math
import time
from collections import deque
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.inference.engine.results import Provenance
from flockmq_agent.inference.offload.serving.served_model import Refusal
from flockmq_agent.inference.offload.strategies.query import Plan
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.offload.runner import Runner
    from flockmq_agent.inference.offload.strategies.query import Question

__all__ = ["StudentFirst", "Unsure", "margin_doubt"]

logger = get_logger(__name__)

REMEMBERED: Final = 256
"""Answers with which the doubt about a new one is compared: some minutes at one a second."""


def margin_doubt(output: FloatArray) -> float:
    """Return how unsure a classifier is, from 0 to 1: how close its two best classes are."""
    values = np.sort(output.ravel())
    return 1.0 - float(values[-1] - values[-2]) if len(values) > 1 else 0.0


class Unsure:
    """Picks the given share of answers: those with the most doubt, compared with recent ones.

    Args:
        share: From 0 to 1.
    """

    def __init__(self, share: float) -> None:
        self._share = share
        self._recent: deque[float] = deque()
        self._sorted: list[float] = []
        self._picks_left = 1.0
        """Picks that are left; each answer adds `share`."""

    def picks(self, doubt: float) -> bool:
        """Return whether an answer with this doubt is picked."""
        self._recent.append(doubt)
        bisect.insort(self._sorted, doubt)
        if len(self._recent) > REMEMBERED:
            del self._sorted[bisect.bisect_left(self._sorted, self._recent.popleft())]
        self._picks_left = min(
            self._picks_left + self._share, max(1.0, REMEMBERED * self._share / 4)
        )
        rank = bisect.bisect_left(self._sorted, doubt) + 1
        if self._picks_left < 1 or rank <= (1 - self._share) * len(self._sorted):
            return False
        self._picks_left -= 1
        return True


class StudentFirst(Plan):
    """Asks the teacher for some answers.

    Args:
        device: This device's id.
        runner: Asks it.
        teacher: The name of the larger model.
        share: The largest share of answers for which it is asked.
        doubt: Returns how unsure an answer is; larger is less sure.
    """

    def __init__(
        self,
        device: str,
        runner: Runner,
        teacher: str,
        share: float,
        doubt: Callable[[FloatArray], float],
    ) -> None:
        self._device = device
        self._runner = runner
        self._teacher = teacher
        self._unsure = Unsure(share)
        self._doubt = doubt

    async def answer(self, question: Question) -> InferenceResult:
        """See `Plan.answer`. The student's answer counts if the teacher does not answer in time."""
        own = await question.own()
        student = own._replace(
            provenance=Provenance(self._device, question.manifest.version, "student")
        )
        if not self._is_unsure(own.output):
            return student
        ranked = self._runner.ranked(self._teacher, question.size_bytes)
        if not ranked or ranked[0].expected_ms > (question.due_s - time.monotonic()) * 1000:
            return student
        try:
            answered = await self._runner.run_elsewhere(question.job(model=self._teacher))
            return question.result(answered)
        except Refusal:
            return student

    def _is_unsure(self, output: FloatArray) -> bool:
        """Return whether the teacher should be asked."""
        try:
            doubt = float(self._doubt(output))
        except Exception:
            # Users' features may raise anything; the student's answer is good.
            logger.exception("%s: the doubt method of the features has failed", self._device)
            return False
        return math.isfinite(doubt) and self._unsure.picks(doubt)
