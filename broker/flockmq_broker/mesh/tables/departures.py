"""Decides which origins this device forgets, and keeps their bundles from being delivered again afterwards.

Two kinds of origins are forgotten: programs without a name of their own that have been silent for as long as deletions
are remembered, and, when the table of streams is nearly full, those that have been silent longest.

Other devices may still hold and offer their bundles. So two things of constant size remain: a Bloom filter of the
forgotten names, and the newest stamp that any of them has used. A reliable bundle whose origin is in the filter, and
whose stamp is not newer, is never delivered. The filter has no false negatives, so nothing is repeated. A false
positive costs only messages that are as old as the forgotten ones. A forgotten origin that returns has newer stamps,
and is treated like a new one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.events import Forgotten
from flockmq_broker.mesh.limits import (
    FORGOTTEN_BYTES,
    ORIGIN_SILENT_MIN_MS,
    ORIGIN_STAMP_STEP_MS,
    STREAMS_MAX,
)
from flockmq_broker.mesh.retained_map.horizon import horizon_of
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges, RestoredState
    from flockmq_broker.mesh.wire.bundle import Header

PROGRAM_PREFIX: Final = "program-"
"""The name of a program that has not chosen one is this prefix, followed by eight hexadecimal digits."""
_HEXADECIMAL: Final = frozenset("0123456789abcdef")
_STEP: Final = ORIGIN_STAMP_STEP_MS << LOGICAL_BITS
_HASH_SHIFTS: Final = (0, 21, 42)
"""The filter sets three bits for a name, each chosen by another part of its hash."""


class Departures:
    """Knows when each origin was last active, and which ones may have been forgotten."""

    __slots__ = ("_forgotten", "_horizon", "_undated", "_unstored", "activity")

    def __init__(self, restored: RestoredState) -> None:
        self.activity = dict(restored.activity)
        """By origin: an upper bound of its timestamps, and this device's clock when the bound was last raised."""
        self._unstored: dict[str, tuple[int, int]] = {}
        self._undated: set[str] = set()
        """Origins whose stream positions are known, but not their stamps, as after joining or an upgrade. The next call
        of `choose`, when this device's clock has been set, takes the current time as their last activity."""
        self._horizon = 0
        """The tombstone horizon when origins to forget were last chosen. It changes on the full hour."""
        self._forgotten = restored.forgotten or Forgotten(0, b"")

    def on_stream_started(self, origin: str) -> None:
        """Note that a stream starts at a position whose bundles this device has not seen in this boot."""
        if origin not in self.activity:
            self._undated.add(origin)

    def advances_activity(self, header: Header) -> bool:
        """Return whether a bundle advances its origin's recorded activity, so that `note` must be called."""
        activity = self.activity.get(header.origin)
        return (
            header.origin not in self._undated if activity is None else header.clock > activity[0]
        )

    def note(self, origin: str, stamp: int, clock: int) -> None:
        """Record an origin's activity as an upper bound of its stamps, with a margin so that it is seldom rewritten."""
        self.activity[origin] = self._unstored[origin] = (stamp + _STEP, clock)

    def store(self, changes: MeshChanges) -> None:
        """Add the origins' new activity times to changes that are committed anyway, such as stream positions."""
        if self._unstored:
            changes.activity, self._unstored = self._unstored, {}

    def may_have_forgotten(self, origin: str) -> bool:
        """Return whether an origin was ever forgotten. False positives are possible, false negatives are not."""
        names = self._forgotten.names
        return bool(names) and all(names[bit >> 3] >> (bit & 7) & 1 for bit in _bits(origin, names))

    def is_long_silent(self, origin: str, clock: int) -> bool:
        """Return whether an origin's last activity is older than the tombstone horizon."""
        return origin in self.activity and max(self.activity[origin]) < horizon_of(clock)

    def may_be_repeat(self, header: Header) -> bool:
        """Return whether a reliable bundle may have been delivered before its origin was forgotten."""
        return header.clock <= self._forgotten.upto and self.may_have_forgotten(header.origin)

    def is_due(self, total: int, clock: int) -> bool:
        """Return whether to look for origins to forget, given `total` streams. That takes 20 ms with a full table."""
        return _excess(total) > 0 or horizon_of(clock) != self._horizon

    def choose(self, streams: dict[str, int], total: int, clock: int) -> list[str]:
        """Return the origins to forget now.

        Args:
            streams: By origin that may be forgotten: the number of its streams.
            total: The number of all streams.
            clock: This device's clock.
        """
        self._undated, undated = set(), self._undated
        for origin in sorted(undated | (streams.keys() - self.activity.keys())):
            self.note(origin, clock, clock)
        silent: list[tuple[bool, int, str]] = []
        for origin in streams:
            last = max(self.activity[origin])
            if last < clock - (ORIGIN_SILENT_MIN_MS << LOGICAL_BITS):
                silent.append((not is_unnamed_program(origin), last, origin))
        chosen, excess = [], _excess(total)
        self._horizon = horizon_of(clock)
        for has_own_name, last, origin in sorted(silent):
            if excess <= 0 and (has_own_name or last >= self._horizon):
                break
            chosen.append(origin)
            excess -= streams[origin]
        return chosen

    def forget(self, origins: list[str], changes: MeshChanges) -> None:
        """Drop the recorded activity of origins, and add their names to the Bloom filter."""
        upto, names = self._forgotten.upto, self._forgotten.names or bytes(FORGOTTEN_BYTES)
        marked = bytearray(names)
        for origin in origins:
            upto = max(upto, self.activity.pop(origin)[0])
            self._unstored.pop(origin, None)
            for bit in _bits(origin, names):
                marked[bit >> 3] |= 1 << (bit & 7)
        self._forgotten = Forgotten(upto, bytes(marked))
        changes.forget(origins, self._forgotten)


def _excess(total: int) -> int:
    """Return how many streams to evict: none below 90 % of STREAMS_MAX, and otherwise enough to get down to 80 %."""
    return total - STREAMS_MAX * 8 // 10 if total >= STREAMS_MAX * 9 // 10 else 0


def _bits(origin: str, names: bytes) -> list[int]:
    number = text_hash(origin)
    return [(number >> shift) % (8 * len(names)) for shift in _HASH_SHIFTS]


def is_unnamed_program(origin: str) -> bool:
    """Return whether an origin is a program that has drawn a name for one run."""
    digits = origin.removeprefix(PROGRAM_PREFIX)
    return digits != origin and len(digits) == 8 and _HEXADECIMAL.issuperset(digits)
