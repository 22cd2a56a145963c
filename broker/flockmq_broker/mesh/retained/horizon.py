"""Tombstone garbage collection: decides how long tombstones are kept, and whether this device has seen all deletions.

A tombstone is removed after TOMBSTONE_MS, as in Cassandra after `gc_grace_seconds`, but on the full hour, so that all
devices remove it at about the same time. The *floor* is the clock below which a device has removed tombstones; each
digest contains it. If a device lacks a value older than its floor, the value was either deleted there or never arrived,
and no device can tell which. So other devices drop the value too, except for its origin, which publishes it again.

That rule is valid only for a device that has seen all deletions. A device that was off for longer than TOMBSTONE_MS, or
has no stored state, is *stale*. Its floor is 0: it removes no tombstones, and a value that it lacks is not treated as
deleted. It also republishes nothing. It stops being stale when its map equals the map of a neighbour that is not stale,
or after it has taken part in the mesh for TOMBSTONE_MS. The start of that period is persisted, so a device that is
killed while it is still syncing stays stale.

The wall clock may be wrong at first. So the boot time is recomputed from the current clock until the device's map has
agreed with a neighbour's.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.clock import LOGICAL_BITS
from flockmq_broker.mesh.limits import MS, TOMBSTONE_MS

__all__ = ["TombstoneHorizon", "horizon_of"]

_HOUR: Final = (3600 * 1000) << LOGICAL_BITS
_AGREED: Final = 0


def horizon_of(clock: int) -> int:
    """Return the clock below which tombstones are removed at `clock`."""
    return max(clock - clock % _HOUR - (TOMBSTONE_MS << LOGICAL_BITS), 0)


class TombstoneHorizon:
    """Tracks whether this device may have missed deletions.

    Args:
        known_since: The stored value of the attribute `known_since`; None without stored state.
        bound: The stored clock bound, which shows when this device last ran.
        born_ns: When the process started, on the monotonic clock.
    """

    __slots__ = ("_agreed", "_born_ns", "_bound", "_restored", "known_since", "stale", "stored")

    def __init__(self, known_since: int | None, bound: int, born_ns: int) -> None:
        self._restored = known_since
        self._bound = bound
        self._born_ns = born_ns
        self._agreed = False
        self.known_since = known_since
        """The clock since which this device has taken part; 0 once its map has agreed with a settled neighbour's."""
        self.stored = known_since
        """The value of `known_since` that was last given to the store."""
        self.stale = True
        """Whether this device may have missed deletions."""

    def floor(self, clock: int, now_ns: int) -> int:
        """Return the clock below which tombstones are removed, and update `stale`."""
        if not self._agreed:
            up_ms = (now_ns - self._born_ns) // MS
            boot = max(clock - (up_ms << LOGICAL_BITS), 0)
            since = self._restored
            if since is None or self._bound < horizon_of(boot):
                since = boot - boot % _HOUR + _HOUR
            self.known_since = since
            self.stale = since > horizon_of(clock)
        return 0 if self.stale else horizon_of(clock)

    def agree(self, floor: int, clock: int) -> None:
        """Record that this device's map equals the map of a neighbour whose tombstone floor is `floor`."""
        if floor + _HOUR >= horizon_of(clock) > 0:
            self._agreed, self.stale, self.known_since = True, False, _AGREED
