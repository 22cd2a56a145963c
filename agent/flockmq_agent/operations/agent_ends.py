"""Decides from the times at which an agent has ended whether it keeps crashing. It does no I/O and reads no clock.

A supervisor may restart an agent so quickly that its heartbeats never cease for a whole timeout. The device still sees
each *end*: the connection that has carried the heartbeats closes, and no goodbye has come.
"""

from __future__ import annotations

import math
from collections import deque
from itertools import pairwise
from typing import Final

CRASHES_MIN: Final = 3
"""The number of ends in a row from which an agent keeps crashing. An operator may well restart it twice."""
CALM_S: Final = 60.0
"""The time without an end after which the earlier ones are forgotten. It exceeds a life of half a minute together with
a supervisor's pause and a slow start, so that the status does not flicker."""
STEADY_S: Final = 10.0
"""The least time for which an agent must run after an end, before a rollout relies on it. An agent that cannot use a
model's results ends at the first one. An estimate."""
STEADY_FACTOR: Final = 1.5
"""An agent that has ended repeatedly must also run this many times as long as it has between its ends. An estimate."""


class AgentEnds:
    """The latest ends of one agent. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._ends_s: deque[float] = deque(maxlen=CRASHES_MIN)
        self._returned_s: float | None = None
        """When the first heartbeat after the last end came."""
        self._first_s = math.inf
        self.in_a_row = 0
        """The number of ends without a calm between them."""

    @property
    def has_returned(self) -> bool:
        """Whether a heartbeat has come since the last end."""
        return self._returned_s is not None

    @property
    def last_s(self) -> float:
        """The time of the last end."""
        return self._ends_s[-1] if self._ends_s else -math.inf

    def first_s(self, now_s: float) -> float:
        """Return the time of the first of the ends in a row; infinite after a calm."""
        return math.inf if self._is_calm(now_s) else self._first_s

    def note_end(self, now_s: float) -> None:
        """Note that the agent has ended."""
        if self._is_calm(now_s):
            self._ends_s.clear()
            self.in_a_row, self._first_s = 0, now_s
        self.in_a_row += 1
        self._ends_s.append(now_s)
        self._returned_s = None

    def note_heartbeat(self, now_s: float) -> None:
        """Note that the agent runs."""
        if self._returned_s is None:
            self._returned_s = now_s

    def is_crashing(self, now_s: float) -> bool:
        """Return whether the agent keeps crashing."""
        return len(self._ends_s) == CRASHES_MIN and not self._is_calm(now_s)

    def has_crashed_throughout(self, from_s: float, until_s: float) -> bool:
        """Return whether the agent has ended often enough since `from_s`, and once more since `until_s`."""
        ends_s = self._ends_s
        return len(ends_s) == CRASHES_MIN and ends_s[0] >= from_s and ends_s[-1] >= until_s

    def is_steady(self, now_s: float) -> bool:
        """Return whether the agent has run for long enough since its last end that no further one is expected."""
        if self._is_calm(now_s):
            return True
        lives_s = [later - earlier for earlier, later in pairwise(self._ends_s)]
        needed_s = max(STEADY_S, STEADY_FACTOR * max(lives_s, default=0.0))
        return self._returned_s is not None and now_s - self._returned_s >= needed_s

    def _is_calm(self, now_s: float) -> bool:
        return not self._ends_s or now_s - self._ends_s[-1] > CALM_S
