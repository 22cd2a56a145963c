"""Says by when a camera's next frame must arrive. This module does no I/O.

A capture notes every frame that it grabs, also those that `frames_per_s` skips. So the timeout depends on the camera's
own rate, and not on that of a slow model.

A slow camera needs a longer timeout, but no camera may earn one by slowing down. So the camera's normal interval
limits its timeout. The first frames set that interval, which can only shrink afterwards. It outlasts a reconnect, but
not a restart of the device.
"""

from __future__ import annotations

import math
from collections import deque
from statistics import median_low
from typing import Final

SILENCE_NS: Final = 850_000_000
"""How long a camera may send no frame. The rest of a second is for the way to the motors."""
LATE_INTERVALS: Final = 1.5
"""A slower camera gets this many of its intervals. Snapshots, which come about every 0.55 s, need no more."""
INTERVALS: Final = 5
"""The number of recent intervals whose median is the current one, so that two outages do not make a camera slow."""
BURST_NS: Final = 250_000_000
"""For the normal interval, only the longest one in each span of this length counts. A slow stream delivers its buffered
frames at once when it opens, and that must not make it a fast camera. An estimate."""
STOPPED_INTERVALS: Final = 3
"""A slow camera has stopped after this many of its intervals, since it may lose two frames in a row."""


class Arrivals:
    """The times of one camera's frames. One thread may note them while another asks.

    Args:
        frames_per_s: The configured rate. The camera may always slow down to it.
        pause_ms: The camera may also slow down until its timeout is this long.
    """

    def __init__(self, frames_per_s: float = math.inf, pause_ms: int = 0) -> None:
        self._configured_ns = max(1e9 / frames_per_s, pause_ms * 1e6 / LATE_INTERVALS)
        self._normal_ns = math.inf
        self._intervals_ns = deque([0] * INTERVALS, INTERVALS)
        self._sustained_ns: deque[int] = deque(maxlen=INTERVALS)
        """The longest interval of each recent span."""
        self._arrived_ns: int | None = None
        self._span_ns = self._longest_ns = 0
        """The length of the present span, and its longest interval."""
        self._counts_from_ns = -math.inf

    @property
    def interval_ns(self) -> int:
        """The current time between frames; 0 until most of the recent intervals are known."""
        return median_low(self._intervals_ns.copy())

    @property
    def interval_max_ns(self) -> float:
        """The longest interval on which a timeout may be based."""
        return max(self._normal_ns, self._configured_ns)

    def note(self, now_ns: int, *, is_live: bool = True) -> None:
        """Note a frame. A recording cannot be unplugged, so it may pause, as it does before it repeats."""
        if self._arrived_ns is not None:
            self._intervals_ns.append(now_ns - self._arrived_ns)
            self._learn_normal(now_ns - self._arrived_ns)
        self._arrived_ns = now_ns
        self._counts_from_ns = now_ns if is_live else math.inf

    def note_loss(self) -> None:
        """Note that the source is lost, so that no frame need be awaited."""
        self._counts_from_ns = -math.inf

    def due_ns(self, patience_ns: int = 0) -> float:
        """Return when the camera is silent unless another frame arrives. It gets at least `patience_ns`."""
        return self._counts_from_ns + self._timeout_ns(patience_ns)

    def is_too_slow(self, now_ns: int, patience_ns: int = 0) -> bool:
        """Return whether frames still arrive, but most of them after the timeout."""
        interval_ns = self.interval_ns
        is_sending = abs(now_ns - self._counts_from_ns) < STOPPED_INTERVALS * interval_ns
        return is_sending and interval_ns > self._timeout_ns(patience_ns)

    def _timeout_ns(self, patience_ns: int) -> float:
        interval_ns = min(self.interval_ns, self.interval_max_ns)
        return max(SILENCE_NS, LATE_INTERVALS * interval_ns, patience_ns)

    def _learn_normal(self, interval_ns: int) -> None:
        self._span_ns += interval_ns
        self._longest_ns = max(self._longest_ns, interval_ns)
        if self._span_ns < BURST_NS:
            return
        recent_ns = self._sustained_ns
        recent_ns.append(self._longest_ns)
        self._span_ns = self._longest_ns = 0
        if len(recent_ns) < INTERVALS:
            return
        if self._normal_ns == math.inf:
            self._normal_ns = median_low(recent_ns)
        # Only a clearly higher rate counts. Jitter would otherwise wear a slow camera's timeout down.
        elif LATE_INTERVALS * max(recent_ns) <= self._normal_ns:
            self._normal_ns = max(recent_ns)
