"""Notices that a detector has become much slower than it was. This module does no I/O.

A slow detector's timeout adapts, so its camera does not count as blind. A robot stops once its frames are too
old, and the status must say why.
"""

from __future__ import annotations

import math
from collections import deque
from statistics import median_low
from typing import Final

from flockmq_agent.core.problems.finding import ProblemFinding

SAMPLES: Final = 3
"""The number of recent durations whose median is the current one, so that a single delay does not count."""
SLOW_NS: Final = 1_000_000_000
"""A detector that takes no longer than this is never reported. It is the time in which a blind camera stops a robot."""
FACTOR: Final = 3
"""How many times slower than at its best a detector may be, since other programs may share its core. An estimate."""


class Slowdown:
    """The time that one camera's detector takes for a frame, now and at its best."""

    def __init__(self) -> None:
        self._model: object = None
        self._recent_ns: deque[int] = deque(maxlen=SAMPLES)
        self._best_ns = math.inf

    def note(self, model: object, took_ns: int) -> None:
        """Note how long a model took for a frame. Another model is measured anew."""
        if model is not self._model:
            self._model, self._best_ns = model, math.inf
            self._recent_ns.clear()
        self._recent_ns.append(took_ns)
        if len(self._recent_ns) == SAMPLES:
            self._best_ns = min(self._best_ns, median_low(self._recent_ns))

    def problem(self, name: str, level: str) -> ProblemFinding | None:
        """Return the problem of the camera with this name, if its detector has slowed down."""
        current_ns = median_low(self._recent_ns or [0])
        if current_ns <= max(SLOW_NS, FACTOR * self._best_ns):
            return None
        return ProblemFinding(
            "frame-rate",
            f"the detector of {name} has slowed down, so its results show old frames",
            f"it takes {current_ns / 1e9:.1f} s for a frame, and took {self._best_ns / 1e9:.2f} s before",
            "check the load and the temperature of the device that runs it",
            level,
            about=name,
        )
