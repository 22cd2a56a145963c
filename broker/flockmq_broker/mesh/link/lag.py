"""Detects that this device *lags*: it is so short of CPU time that most of its timers run late.

To its neighbours, such a device looks like a lossy network, and the repairs that follow cost it still more CPU time. No
round trip can tell the two apart, but the device itself can, since lost packets delay none of its timers. So it says in
its pings that it lags, and both ends treat the link as *late* (`LinkLateness`). What a late link does differently is
listed in `docs/developers/protocol/slow-links.md`.

Each timer is a sample of the event loop. A late one raises a score, and a punctual one lowers it. Source of the idea:
the local health of Lifeguard (Dadgar, Phillips and Currey, 2018).
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import MS

LATE_MS: Final = 30
"""The delay for which a timer adds a point to the score. It is more than a busy turn takes."""
POINTS_MAX: Final = 2
"""The most that one timer adds, so that a pause or two, as for loading a model, are no lag."""
LAGGING_SCORE: Final = 5
"""The score at which a lag begins. It ends at 0, so that a device at the edge does not keep changing."""
SCORE_MAX: Final = 10
"""This many punctual timers end any lag. That takes about a second in a swarm."""
PUNCTUAL_MS: Final = 1_000
"""This long without a late timer ends any lag too, since a device of a small fleet has only a few timers a second."""


class Lag:
    """Judges the delays of the driver's timer."""

    __slots__ = ("_last_late_ns", "_score", "lags")

    def __init__(self) -> None:
        self.lags = False
        self._score = self._last_late_ns = 0

    def on_timer(self, delay_ns: int, now_ns: int) -> None:
        """Record by how much a timer is late."""
        if delay_ns >= LATE_MS * MS:
            self._last_late_ns = now_ns
            self._score = min(self._score + min(delay_ns // (LATE_MS * MS), POINTS_MAX), SCORE_MAX)
            self.lags = self.lags or self._score >= LAGGING_SCORE
        elif self._score:
            self._score = self._score - 1 if now_ns - self._last_late_ns < PUNCTUAL_MS * MS else 0
            self.lags = self.lags and self._score > 0


class LinkLateness:
    """Knows whether either end of a link lags, and whether the link's round trip was measured since that changed."""

    __slots__ = ("_changed_ns", "is_late", "neighbour_lags")

    def __init__(self) -> None:
        self.is_late = self.neighbour_lags = False
        self._changed_ns: int | None = None

    def update(self, now_ns: int, *, here: bool, there: bool) -> None:
        """Record whether this device lags, and whether the neighbour does."""
        self.neighbour_lags = there
        if self.is_late != (here or there):
            self.is_late, self._changed_ns = here or there, now_ns

    def restarts_rtt(self, sent_ns: int) -> bool:
        """Return True for the first answered ping that was sent since a change. Earlier round trips no longer apply."""
        if self._changed_ns is None or sent_ns < self._changed_ns:
            return False
        self._changed_ns = None
        return True

    def distorts_rtt(self) -> bool:
        """Return whether the smoothed round trip contains the delays of a lagging device."""
        return self.is_late or self._changed_ns is not None
