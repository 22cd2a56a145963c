"""How long something usually takes; no I/O."""

from __future__ import annotations

import math

from flockmq_agent.inference.offload.limits import SLOW_S_MAX

__all__ = ["UsualTime"]


class UsualTime:
    """A moving mean that forgets slow periods.

    A device that seems slow is asked no more, and could never show that it has become quick again. So after a while
    without a new time, the shortest one counts. All may have been slow: with `forgets`, none counts after a pause as
    long as the time in which they came.

    Args:
        weight: Weight of the newest time.
        forgets: Whether the usual time may become unknown again.
    """

    __slots__ = ("_added_s", "_first_s", "_forgets", "_least_ms", "_mean_ms", "_weight")

    def __init__(self, weight: float = 0.1, *, forgets: bool = False) -> None:
        self._weight = weight
        self._forgets = forgets
        self._mean_ms = 0.0
        self._least_ms = math.inf
        self._first_s = math.inf
        self._added_s = math.inf

    def ms(self, now_s: float) -> float:
        """Return the usual time; 0 if it is unknown, as before the first one."""
        if not self.is_old(now_s):
            return self._mean_ms
        if self._forgets and now_s - self._added_s > self._added_s - self._first_s:
            return 0.0
        return self._least_ms

    def is_old(self, now_s: float) -> bool:
        """Return whether the newest time says no more how it is now."""
        return now_s - self._added_s > SLOW_S_MAX

    def add(self, took_ms: float, now_s: float) -> None:
        """Add a time."""
        before_ms = self.ms(now_s) or took_ms
        self._mean_ms = before_ms + (took_ms - before_ms) * self._weight
        self._least_ms = min(self._least_ms, took_ms)
        self._first_s = min(self._first_s, now_s)
        self._added_s = now_s
