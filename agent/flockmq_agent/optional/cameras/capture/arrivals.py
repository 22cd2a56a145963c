"""Says by when a camera's next picture must arrive. This module does no I/O.

A capture notes every frame that it grabs, also those that `frames_per_s` skips. So the limit depends on the camera's
own rate, and not on that of a slow model.
"""

from __future__ import annotations

import math
from collections import deque
from statistics import median_low
from typing import Final

SILENCE_NS: Final = 850_000_000
"""How long a camera may give no picture. The rest of a second is for the way to the motors."""
LATE_INTERVALS: Final = 1.5
"""A slower camera gets this many of its usual intervals. Snapshots, which come about every 0.55 s, need no more."""
INTERVALS: Final = 5
"""The number of recent intervals whose median is the usual one, so that two outages do not make a camera slow."""


class Arrivals:
    """The times of one camera's pictures. One thread may note them while another asks."""

    def __init__(self) -> None:
        self._intervals_ns = deque([0] * INTERVALS, INTERVALS)
        self._arrived_ns: int | None = None
        self._counts_from_ns = -math.inf

    def note(self, now_ns: int, *, is_live: bool = True) -> None:
        """Note a picture. A recording cannot be unplugged, so it may pause, as it does before it repeats."""
        if self._arrived_ns is not None:
            self._intervals_ns.append(now_ns - self._arrived_ns)
        self._arrived_ns = now_ns
        self._counts_from_ns = now_ns if is_live else math.inf

    def note_loss(self) -> None:
        """Note that the source is lost, so that no picture need be awaited."""
        self._counts_from_ns = -math.inf

    def due_ns(self, patience_ns: int = 0) -> float:
        """Return when the camera is silent unless another picture arrives. It gets at least `patience_ns`."""
        usual_ns = median_low(self._intervals_ns.copy())
        return self._counts_from_ns + max(SILENCE_NS, LATE_INTERVALS * usual_ns, patience_ns)
