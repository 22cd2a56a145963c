"""Remembers which retained values may still be redated, and when they were written.

These are the values and deletions that this device has written while its clock may have lagged, and that have never
left the device. Once another device can have a value, that device may replace it with a stamp that is only slightly
greater. A corrected stamp would overtake that write, so a link makes all stamps final.

The write time is usually the stamp. But a stamp that was raised above that of the replaced value is ahead of the clock,
and adding the lag to it would let the value beat later writes of other devices.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges
    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap


class WriteTimes:
    """The stamp and the write time of each retained value that `restamp.py` may correct. They are stored."""

    __slots__ = ("_retained", "_times")

    def __init__(self, retained: RetainedMap, stored: dict[str, tuple[int, int]]) -> None:
        self._retained = retained
        self._times = dict(stored)

    def note(self, topic: str, stamp: int, written: int, changes: MeshChanges) -> None:
        """Record and store when the value with this stamp was written."""
        if len(self._times) > 2 * len(self._retained):  # so that pruning takes constant mean time
            for gone in [noted for noted in self._times if noted not in self._retained]:
                del self._times[gone]
                changes.write_times[gone] = None
        self._times[topic] = changes.write_times[topic] = (stamp, written)

    def take(self, changes: MeshChanges) -> dict[str, tuple[int, int]]:
        """Delete all entries, and return the stamp and the write time of each topic."""
        times, self._times = self._times, {}
        changes.write_times.update(dict.fromkeys(times))
        return times

    def seal(self, changes: MeshChanges) -> bool:
        """Make the stamps of all values so far final, and return whether any was not final yet."""
        return bool(self.take(changes))
