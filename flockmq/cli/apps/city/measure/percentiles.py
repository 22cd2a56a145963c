"""Computes percentiles of durations in bounded memory.

`PercentileHistogram` covers a whole run, in buckets that are 1 % wide, so a percentile is off by 0.5 % at most.
`RecentDurations` keeps the values of the last seconds. Maxima are exact. Without values there is no percentile.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

BUCKET_WIDTH: Final = math.log(1.01)
RECENT_MAX: Final = 4_096
"""Maximum number of recent values: ten seconds of 400 deliveries a second."""


class PercentileHistogram:
    """A logarithmic histogram of the durations of a whole run."""

    def __init__(self) -> None:
        self.count = 0
        self.max_ns = 0
        self._buckets: dict[int, int] = {}

    def add(self, value_ns: int) -> None:
        """Add a duration."""
        value_ns = max(1, value_ns)
        self.count += 1
        self.max_ns = max(self.max_ns, value_ns)
        bucket = int(math.log(value_ns) / BUCKET_WIDTH)
        self._buckets[bucket] = self._buckets.get(bucket, 0) + 1

    def percentile_ms(self, percent: float) -> float | None:
        """Return a percentile in milliseconds, or None."""
        rank = _rank(percent, self.count)
        for bucket in sorted(self._buckets):
            rank -= self._buckets[bucket]
            if rank <= 0:
                return min(self.max_ns, math.exp((bucket + 0.5) * BUCKET_WIDTH)) / 1e6
        return None


class RecentDurations:
    """A sliding window of durations.

    Args:
        window_ns: Length of the window.
    """

    def __init__(self, window_ns: int) -> None:
        self._window_ns = window_ns
        self._values: deque[tuple[int, int]] = deque(maxlen=RECENT_MAX)

    def add(self, at_ns: int, value_ns: int) -> None:
        """Add a duration that ended at `at_ns`."""
        self._values.append((at_ns, value_ns))

    def percentiles_ms(self, now_ns: int, *percents: float) -> list[float] | None:
        """Return percentiles of the recent values in milliseconds, or None."""
        while self._values and self._values[0][0] < now_ns - self._window_ns:
            self._values.popleft()
        values = sorted(value for _, value in self._values)
        if not values:
            return None
        return [values[_rank(percent, len(values)) - 1] / 1e6 for percent in percents]


def _rank(percent: float, count: int) -> int:
    """Return the nearest rank of a percentile, counted from 1."""
    return max(1, math.ceil(percent * count / 100))
