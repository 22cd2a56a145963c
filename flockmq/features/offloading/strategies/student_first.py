"""Model cascade: a small local student model answers, and a larger teacher handles the most uncertain inputs."""

from __future__ import annotations

import bisect
import math
from collections import deque
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.strategies.base import OffloadPlan
from flockmq.features.offloading.teacher_answer import TeacherAnswer
from flockmq_agent.engine.results import Provenance
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.offloading.other_models.consultant import Consultant
    from flockmq.features.offloading.query import OffloadQuery
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.engine.results import InferenceResult

logger = get_logger(__name__)

HISTORY_MAX: Final = 256
"""Number of recent answers against which a new answer's uncertainty is ranked: a few minutes at one per second."""


def margin_uncertainty(output: FloatArray) -> float:
    """Return a classifier's uncertainty from 0 to 1: one minus the margin between its two best classes."""
    values = np.sort(output.ravel())
    return 1.0 - float(values[-1] - values[-2]) if len(values) > 1 else 0.0


class UncertaintySampler:
    """Selects the answers that are most uncertain compared with recent answers, up to a fixed fraction.

    Args:
        fraction: The fraction of answers to select, from 0 to 1.
    """

    def __init__(self, fraction: float) -> None:
        self._fraction = fraction
        self._recent: deque[float] = deque()
        self._sorted: list[float] = []
        self._tokens = 1.0
        """Limits the selections by answers, not by time: each answer adds `fraction`, and each selection costs 1."""

    def picks(self, uncertainty: float) -> bool:
        """Record an answer's uncertainty, and return whether the answer is selected."""
        self._recent.append(uncertainty)
        bisect.insort(self._sorted, uncertainty)
        if len(self._recent) > HISTORY_MAX:
            del self._sorted[bisect.bisect_left(self._sorted, self._recent.popleft())]
        self._tokens = min(
            self._tokens + self._fraction, max(1.0, HISTORY_MAX * self._fraction / 4)
        )
        rank = bisect.bisect_left(self._sorted, uncertainty) + 1
        if self._tokens < 1 or rank <= (1 - self._fraction) * len(self._sorted):
            return False
        self._tokens -= 1
        return True


class StudentFirstPlan(OffloadPlan):
    """Answers with the local student model, and sends the most uncertain inputs to the teacher.

    Args:
        device: This device's id.
        consultant: Asks the teacher.
        teacher: The name of the larger model.
        fraction: The maximum fraction of inputs that are sent to the teacher.
        uncertainty: Returns the uncertainty of an output; larger is less certain.
        on_answer: Gets each usable answer of the teacher.
    """

    def __init__(
        self,
        device: str,
        consultant: Consultant,
        teacher: str,
        fraction: float,
        uncertainty: Callable[[FloatArray], float],
        on_answer: Callable[[TeacherAnswer], None] = lambda _: None,
    ) -> None:
        self._device = device
        self._consultant = consultant
        self._teacher = teacher
        self._sampler = UncertaintySampler(fraction)
        self._uncertainty = uncertainty
        self._on_answer = on_answer

    async def answer(self, query: OffloadQuery) -> InferenceResult:
        """See `OffloadPlan.answer`. The student's answer is used if the teacher does not answer in time."""
        own = await query.own()
        student = own._replace(
            provenance=Provenance(self._device, query.manifest.version, "student")
        )
        if not self._is_unsure(own.output):
            return student
        try:
            result, best = await self._consultant.ask_teacher(query, self._teacher)
        except JobRefusedError:
            return student
        assert result.provenance is not None, "it comes from another device"
        scores, version = result.output.ravel(), result.provenance.version
        self._on_answer(
            TeacherAnswer(query.manifest, query.values, scores, best, self._teacher, version)
        )
        return result

    def _is_unsure(self, output: FloatArray) -> bool:
        """Return whether the teacher should be asked."""
        try:
            uncertainty = float(self._uncertainty(output))
        except Exception:
            # The user's features may raise anything; the student's answer is still valid.
            logger.exception("%s: the doubt method of the features has failed", self._device)
            return False
        return math.isfinite(uncertainty) and self._sampler.picks(uncertainty)
