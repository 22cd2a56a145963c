"""Derives the age of received bundles from the clocks of their origins, to detect delayed and replayed bundles.

For each origin, the newest stamp and its time of arrival are tracked. A bundle with a newer stamp counts as published
just now. A bundle with an older stamp is older than the newest by the difference of the two stamps. So a wrong clock
makes no message look old, and delayed or replayed bundles are recognised.

A forward step of the origin's clock shows as a stamp that is newer than the elapsed time allows. Stamps from before the
step are then compared with the newest stamp from before the step, also if the origin has restarted meanwhile. After a
backward step the origin continues from its last stamp, or from an earlier one in a new incarnation (`clock.py`).

Only the origin can create its stamps. Retained values may have stamps ahead of their origin's clock, so only bundles
that expire are observed. Everything from an unknown origin counts as new.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.limits import MS, REPLAY_MARGIN_MS, STREAMS_MAX

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header

_STEPS_MAX: Final = 4
"""How many forward steps of each origin are remembered. A boot causes one or two. The value is an estimate."""


class _NewestStamp(NamedTuple):
    """The newest stamp of an origin."""

    incarnation: int
    clock: int
    arrived_ns: int
    since: int
    """The first stamp after the origin's clock stepped forward; 0 if it never did."""
    before: _NewestStamp | None
    """The newest stamp from before the origin's clock last stepped forward; None if no step is remembered."""

    def age_ms(self, clock: int, now_ns: int) -> int:
        """Return how long before `now_ns` a bundle with this stamp was published."""
        if self.before is not None and clock < self.since:
            return self.before.age_ms(clock, now_ns)
        return (now_ns - self.arrived_ns) // MS + wall_ms_of(self.clock) - wall_ms_of(clock)

    def with_steps(self, steps: int) -> _NewestStamp:
        """Return a copy that remembers at most this many forward steps."""
        before = self.before.with_steps(steps - 1) if steps and self.before is not None else None
        return self._replace(before=before)


class OriginClocks:
    """Tracks the newest stamps of other devices."""

    __slots__ = ("_last_arrival_ns", "_newest", "_stored_ns", "_unstored", "has_unstored")

    def __init__(self, stored_clocks: dict[str, tuple[int, int]], now_ns: int) -> None:
        self._newest = {
            origin: _NewestStamp(incarnation, clock, now_ns, 0, None)
            for origin, (incarnation, clock) in stored_clocks.items()
        }
        self._unstored: set[str] = set()
        self.has_unstored = False
        """Whether there are new stamps to store."""
        self._last_arrival_ns = now_ns
        self._stored_ns = now_ns - REPLAY_MARGIN_MS * MS

    def observe(self, origin: str, incarnation: int, clock: int, now_ns: int) -> int:
        """Record a device's stamp, and return its age in ms by that device's clock."""
        newest = self._newest.get(origin)
        since, before = 0, None
        if newest is None:
            if len(self._newest) >= STREAMS_MAX:
                del self._newest[next(iter(self._newest))]
        elif clock <= newest.clock:
            if incarnation <= newest.incarnation:
                return newest.age_ms(clock, now_ns)
        else:
            if incarnation < newest.incarnation:
                return 0
            since, before = newest.since, newest.before
            if newest.age_ms(clock, now_ns) < -REPLAY_MARGIN_MS:
                since, before = clock, newest.with_steps(_STEPS_MAX - 1)
        self._newest[origin] = _NewestStamp(incarnation, clock, now_ns, since, before)
        self._unstored.add(origin)
        self.has_unstored = True
        self._last_arrival_ns = now_ns
        return 0

    def age_ms(self, header: Header, now_ns: int) -> int:
        """Return the age of a bundle in ms; 0 or less if it is new or its age is unknown."""
        newest = self._newest.get(header.origin)
        if newest is None or header.clock > newest.clock:
            return 0
        return newest.age_ms(header.clock, now_ns)

    def incarnation(self, origin: str) -> int:
        """Return the latest observed incarnation of a device; 0 for none."""
        newest = self._newest.get(origin)
        return 0 if newest is None else newest.incarnation

    def forget(self, origin: str) -> None:
        """Forget the stamps of an origin."""
        self._newest.pop(origin, None)
        self._unstored.discard(origin)

    def take_unstored(self) -> dict[str, tuple[int, int]]:
        """Return the new stamps to store for the next boot; empty if some were stored within REPLAY_MARGIN_MS."""
        if not self._unstored or self._last_arrival_ns - self._stored_ns < REPLAY_MARGIN_MS * MS:
            return {}
        self._stored_ns = self._last_arrival_ns
        names, self._unstored = self._unstored & self._newest.keys(), set()
        self.has_unstored = False
        return {name: self._newest[name][:2] for name in sorted(names)}
