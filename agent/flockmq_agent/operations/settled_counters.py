"""Tells whether the whole fleet has had the time to agree on a counter.

Only then may a device reset a counter of its own accord. A total of 0 is not enough: after one addition, each side of a
partition may subtract 1 and see 0. A reset on either side could then lose a subtraction. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.world.snapshot import Snapshot

SETTLED_S: Final = 30.0
"""An estimate with a wide margin over the time in which a lost device is noticed, and a lost message is repaired."""
STALL_S: Final = 5.0
"""After so long a gap between two reviews, a partition may have gone unnoticed."""


class SettledCounters:
    """The counters that have not changed for `SETTLED_S`, during which all devices were in reach."""

    def __init__(self, now_s: float) -> None:
        self._reviewed_s = self._stable_since_s = now_s
        self._devices: set[str] = set()
        self.absent: set[str] = set()
        """The stopped and lost devices. While there are any, no counter settles."""
        self._changed_s: dict[str, float] = {}
        """By id: when a counter last changed, if that was within `SETTLED_S`."""

    def note_change(self, counter: str, now_s: float) -> None:
        """Record that a contribution to a counter has changed."""
        self._changed_s[counter] = now_s

    def review(self, world: Snapshot, now_s: float) -> None:
        """Note which devices are in reach. Call this about once a second."""
        before, self._devices = self._devices, {world.device, *world.alive(int(now_s * 1e9))}
        self.absent = world.status.keys() - self._devices
        if self._devices != before or now_s - self._reviewed_s > STALL_S:
            self._stable_since_s = now_s
        self._reviewed_s = now_s
        self._changed_s = {
            counter: at_s for counter, at_s in self._changed_s.items() if now_s - at_s < SETTLED_S
        }

    def __contains__(self, counter: str) -> bool:
        """Return whether the counter with this id has settled."""
        return (
            counter not in self._changed_s
            and not self.absent
            and self._reviewed_s - self._stable_since_s >= SETTLED_S
        )
