"""Remembers when a device with a lagging clock wrote the retained values whose stamps are not their write times.

Such a stamp is ahead of the clock: it was raised above that of the replaced value, or dates from before a boot with an
older time. If `restamp.py` added the lag to it, the value would beat later writes of other devices. If it left a raised
stamp alone, the value would lose against earlier ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges
    from flockmq_broker.mesh.retained.retained_map import RetainedMap

BEFORE_BOOT: Final = 0
"""The write time of a value from an earlier boot, to which the present lag does not apply."""


class WriteTimes:
    """Records when this device really wrote the retained values whose stamps are ahead of its lagging clock."""

    __slots__ = ("_retained", "_times")

    def __init__(self, retained: RetainedMap, stored: dict[str, tuple[int, int]]) -> None:
        self._retained = retained
        self._times = dict(stored)

    def note(self, topic: str, stamp: int, written: int, changes: MeshChanges) -> None:
        """Record and store when the value with this stamp was written."""
        if len(self._times) > 2 * len(self._retained):  # so that pruning takes constant mean time
            for gone in [each for each in self._times if each not in self._retained]:
                del self._times[gone]
                changes.write_times[gone] = None
        self._times[topic] = changes.write_times[topic] = (stamp, written)

    def take(self, changes: MeshChanges) -> dict[tuple[str, int], int]:
        """Delete all write times, and return them by topic and stamp."""
        times, self._times = self._times, {}
        changes.write_times.update(dict.fromkeys(times))
        return {(topic, stamp): written for topic, (stamp, written) in times.items()}
