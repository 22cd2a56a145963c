"""Warns when the readings that trigger a model have stopped. Such a model does not run, so nothing else would fail.

A model may also answer occasional events, such as requests or a door's contact. The warning therefore applies only to
regular readings, which have had no long pause recently. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from itertools import pairwise
from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.own_problems import NO_RESULT_S
from flockmq_agent.inference.local.outages import INTERVALS, LONGER

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.world.values.paths import ValuePath


class StoppedReadings:
    """Detects that regular readings at some paths have stopped. `age_max_ms` is the model's `state_age_max_ms`."""

    def __init__(self, paths: Iterable[ValuePath], age_max_ms: int) -> None:
        self._paths = ", ".join(map(str, paths))
        self._pause_max_s = max(NO_RESULT_S, age_max_ms / 1000)
        self._arrivals_s: deque[float] = deque(maxlen=INTERVALS)

    def note(self, now_s: float) -> None:
        """Record a reading. Readings within half a second count as one, so that a burst does not look regular."""
        if not self._arrivals_s or now_s - self._arrivals_s[-1] > 0.5:
            self._arrivals_s.append(now_s)

    def problems(self, now_s: float) -> Iterator[ProblemFinding]:
        """Yield a note if readings that used to arrive regularly have stopped."""
        if not self._paths or len(self._arrivals_s) < INTERVALS:
            return
        intervals_s = [after - before for before, after in pairwise(self._arrivals_s)]
        median_s = sorted(intervals_s)[len(intervals_s) // 2]
        limit_s = max(self._pause_max_s, LONGER * median_s)
        if max(intervals_s) <= limit_s < now_s - self._arrivals_s[-1]:
            yield ProblemFinding(
                "model", "the model's readings have stopped", f"it waits for {self._paths}",
                "check the sensor, or raise state_age_max_ms in [model] if such pauses are normal",
                NOTE, about="stopped",
            )  # fmt: skip
