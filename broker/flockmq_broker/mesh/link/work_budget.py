"""Limits the work that one neighbour can cause.

The link's capacity bounds what a neighbour sends, but not what it requests: a few bytes can request a whole log. So
each request is charged with the estimated cost of its answer. A neighbour that exceeds its budget has sent a bad frame.
Honest neighbours stay far below it; `mesh/limits.py` has the numbers.
"""

from __future__ import annotations

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.frame import InvalidFrameError


class WorkBudget:
    """Counts steps of work within a time window.

    Args:
        steps_max: Steps allowed in a window.
        window_ms: Length of a window.
        now_ns: Start of the first window.
    """

    __slots__ = ("_since_ns", "_steps", "_steps_max", "_window_ns")

    def __init__(self, steps_max: int, window_ms: int, now_ns: int) -> None:
        self._steps_max = steps_max
        self._window_ns = window_ms * MS
        self._since_ns = now_ns
        self._steps = 0

    def charge(self, steps: int, what: str, now_ns: int) -> None:
        """Charge steps for a request; `what` describes it in the error.

        Raises:
            InvalidFrameError: The budget is exceeded.
        """
        if now_ns - self._since_ns >= self._window_ns:
            self._since_ns, self._steps = now_ns, 0
        self._steps += steps
        if self._steps > self._steps_max:
            raise InvalidFrameError(f"too many {what}")
