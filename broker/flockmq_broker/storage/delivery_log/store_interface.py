"""What the delivery log and the store give each other.

Besides entries, the log stores a few named values, such as the positions of its readers. The store does not read them.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq_broker.storage.delivery_log.entry import end_of

if TYPE_CHECKING:
    from flockmq_broker.storage.delivery_log.segments import Segments

__all__ = ["LogChanges", "StoredLog"]


class LogChanges(msgspec.Struct, array_like=True):
    """What has changed in the log."""

    batches: list[bytes] = []
    """New entries in order: MessagePack arrays of them."""
    values: dict[str, bytes | None] = {}
    """By name; None deletes a value."""
    passed: dict[int, int] = {}
    """By slot: the position that its reader has moved to. Only in memory, for the next checkpoint."""
    slots: int = 0
    """A bit for each slot that any of the new entries is for. Only in memory, too."""

    def merge(self, newer: LogChanges) -> None:
        """Add later changes."""
        self.batches += newer.batches
        self.values |= newer.values
        self.passed |= newer.passed
        self.slots |= newer.slots

    def unpassed_batches(self) -> list[bytes]:
        """Return the batches from the first one that a reader may need; at least the last one."""
        slots = (slot for slot in range(self.slots.bit_length()) if self.slots >> slot & 1)
        slowest = min((self.passed.get(slot, 0) for slot in slots), default=0)
        last = len(self.batches) - 1
        return self.batches[bisect_right(self.batches, slowest, hi=last, key=end_of) :]


class StoredLog(NamedTuple):
    """The log at a start."""

    segments: Segments
    values: dict[str, bytes]
    batches: list[bytes]
    """Entries behind the segments, if the disk did not take them."""
