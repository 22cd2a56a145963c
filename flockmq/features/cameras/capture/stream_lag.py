"""Measures how far a stream has fallen behind its own timestamps. This module does no I/O.

The frame that came soonest after its timestamp is taken to have no lag. Its own delay cannot be seen, and is
`delay_ms`.
"""

from __future__ import annotations

from typing import Final

DRIFT: Final = 0.001
"""How much slower a camera's clock may run: as 29.97 frames a second that are stamped as 30. Crystals differ less."""
BEHIND_NS: Final = 500_000_000
STUCK_NS: Final = 30_000_000_000
"""A stream that lags by `BEHIND_NS` for this long does not catch up, or its clock has paused. Estimates."""


class StreamLag:
    """The lag of one connection to a camera."""

    def __init__(self) -> None:
        self.lag_ns = 0
        self.is_stuck = False
        """Whether only a new connection will bring fresh frames."""
        self._last: tuple[int, int] | None = None
        self._in_time_ns = 0

    def note(self, timestamp_ns: int | None, now_ns: int) -> None:
        """Note a frame's arrival. A timestamp that is missing, stands still or jumps back leaves the lag as it is."""
        if timestamp_ns is not None:
            last_timestamp_ns, last_ns = self._last or (timestamp_ns, now_ns)
            if timestamp_ns > last_timestamp_ns:
                growth_ns = round((now_ns - last_ns) * (1 - DRIFT)) - (
                    timestamp_ns - last_timestamp_ns
                )
                self.lag_ns = max(self.lag_ns + growth_ns, 0)
            if timestamp_ns != last_timestamp_ns or self._last is None:
                self._last = timestamp_ns, now_ns
        if self.lag_ns < BEHIND_NS:
            self._in_time_ns = now_ns
        self.is_stuck = now_ns - self._in_time_ns >= STUCK_NS
