"""Latency estimation with an exponential moving average. This module does no I/O."""

from __future__ import annotations

import math

from flockmq.features.offloading.limits import SLOW_S_MAX


class LatencyEstimate:
    """An exponential moving average of latency that recovers from slow periods.

    A device that seems slow gets no more requests, so it could never show that it has recovered. After SLOW_S_MAX
    without a sample, the estimate therefore falls to the minimum seen. All samples may have been slow, so with
    `forgets` the estimate also becomes unknown once the gap is longer than the period that the samples cover.

    Args:
        weight: Weight of the newest sample.
        forgets: Whether the estimate may become unknown again.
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
        """Return the estimate in milliseconds; 0 if it is unknown, as before the first sample."""
        if not self.is_old(now_s):
            return self._mean_ms
        if self._forgets and now_s - self._added_s > self._added_s - self._first_s:
            return 0.0
        return self._least_ms

    def is_old(self, now_s: float) -> bool:
        """Return whether the newest sample is too old to reflect the current latency."""
        return now_s - self._added_s > SLOW_S_MAX

    def add(self, took_ms: float, now_s: float) -> None:
        """Add a latency sample."""
        before_ms = self.ms(now_s) or took_ms
        self._mean_ms = before_ms + (took_ms - before_ms) * self._weight
        self._least_ms = min(self._least_ms, took_ms)
        self._first_s = min(self._first_s, now_s)
        self._added_s = now_s
