"""Finds the outages in a sensor's readings, so that no window spans one.

An outage is a pause that exceeds `state_age_max_ms`, and is also much longer than the sensor's usual interval. Without
the second condition, the window of a sensor that reports once a minute would never fill. So a sensor's first pause is
classified only when the following readings have shown its usual interval.
"""

from collections import deque
from typing import Final

from flockmq_agent.contract.limits import STATE_AGE_MAX_MS

INTERVALS: Final = 9
"""Number of recent intervals whose median is the usual one. An estimate."""
LONGER: Final = 3
"""An outage lasts more than this many usual intervals, so that one lost reading of a slow sensor does not count."""


class Outages:
    """Detects outages from the arrival times of one topic's readings."""

    def __init__(self) -> None:
        self.pause_max_ns = STATE_AGE_MAX_MS * 1_000_000
        self._received_ns: int | None = None
        self._intervals_ns: deque[int] = deque(maxlen=INTERVALS)
        self._unbroken = 0
        """How many of the newest intervals came after the last outage."""

    def note(self, now_ns: int) -> int:
        """Record a reading. If that reveals an outage, return the number of readings after it; otherwise 0."""
        before_ns, self._received_ns = self._received_ns, now_ns
        if before_ns is None:
            return 0
        intervals_ns = self._intervals_ns
        intervals_ns.append(now_ns - before_ns)
        self._unbroken = min(self._unbroken + 1, INTERVALS)
        if max(intervals_ns) > self.pause_max_ns:
            limit_ns = self.limit_ns()
            for readings in range(1, self._unbroken + 1):
                if intervals_ns[-readings] > limit_ns:
                    self._unbroken = readings - 1
                    return readings
        return 0

    def is_lasting(self, now_ns: int) -> bool:
        """Return whether the pause since the last reading is an outage already."""
        if self._received_ns is None or not self._intervals_ns:
            return False
        return now_ns - self._received_ns > self.limit_ns()

    def limit_ns(self) -> int:
        """Return the longest pause that is not an outage, as far as the readings so far tell."""
        if not self._intervals_ns:
            return self.pause_max_ns
        median_ns = sorted(self._intervals_ns)[(len(self._intervals_ns) - 1) // 2]
        return max(self.pause_max_ns, LONGER * median_ns)
