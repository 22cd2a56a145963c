"""How long a command lasts if the agent has no `timeout_s`. It does no I/O and reads no clock."""

from __future__ import annotations

from collections import deque
from itertools import pairwise
from typing import Final

INTERVALS: Final = 3
"""How many typical intervals a command lasts, so that one result may be missing and the next one late."""
SHORTEST_S: Final = 0.5
"""A busy board delays a result by less than this."""
STEPS: Final = 1.5
"""A command also outlasts a step. Other rovers cause results in bursts, but only a step is sure to bring one."""
RECENT: Final = 10
"""How many results count. Four stalls among them do not change the median of their intervals."""
KNOWN: Final = 6
"""How many results it takes to know the pace."""


class Pace:
    """The intervals between the results that an agent acts on. A slow `act` skips some, and so gets more time.

    Args:
        step_s: The time between the agent's steps.
        longest_s: The longest that a command lasts, also while the pace is unknown.
    """

    def __init__(self, step_s: float, longest_s: float) -> None:
        self._shortest_s, self._longest_s = max(SHORTEST_S, STEPS * step_s), longest_s
        self._arrivals_s: deque[float] = deque(maxlen=RECENT)
        self._version: object = None

    def note(self, at_s: float, version: object) -> float:
        """Note a result of a model's version, and return how long its command lasts."""
        if version != self._version:  # it may be slower
            self._version = version
            self._arrivals_s.clear()
        self._arrivals_s.append(at_s)
        if len(self._arrivals_s) < KNOWN:
            return self._longest_s
        intervals_s = sorted(later - earlier for earlier, later in pairwise(self._arrivals_s))
        median_s = intervals_s[len(intervals_s) // 2]
        return min(max(INTERVALS * median_s, self._shortest_s), self._longest_s)
