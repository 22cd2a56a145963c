"""The data types that the delivery log and the store exchange.

Besides entries, the log stores a few named metadata values, such as the positions of its cursors. They are opaque to
the store.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq_broker.storage.delivery_log.entry import end_of

if TYPE_CHECKING:
    from flockmq_broker.storage.delivery_log.clock import StoredClock
    from flockmq_broker.storage.delivery_log.segments import SegmentFiles
    from flockmq_broker.storage.delivery_log.shutdown import Shutdown


class LogChanges(msgspec.Struct, array_like=True):
    """Changes of the log that have to be stored."""

    batches: list[bytes] = []
    """New entries in order, as MessagePack arrays."""
    values: dict[str, bytes | None] = {}
    """Metadata values by name; None deletes a value."""
    cursor_positions: dict[int, int] = {}
    """By slot: the position that its cursor has advanced to. Only in memory, for the next checkpoint."""
    slots: int = 0
    """The union of the new entries' slot masks. Also only in memory."""

    def merge(self, newer: LogChanges) -> None:
        """Add later changes."""
        self.batches += newer.batches
        self.values |= newer.values
        self.cursor_positions |= newer.cursor_positions
        self.slots |= newer.slots

    def needed_batches(self) -> list[bytes]:
        """Return the batches from the first that a cursor may still need; at least the last batch."""
        slots = (slot for slot in range(self.slots.bit_length()) if self.slots >> slot & 1)
        slowest = min((self.cursor_positions.get(slot, 0) for slot in slots), default=0)
        last = len(self.batches) - 1
        return self.batches[bisect_right(self.batches, slowest, hi=last, key=end_of) :]


class StoredLog(NamedTuple):
    """The state of the log as loaded at start."""

    segments: SegmentFiles
    values: dict[str, bytes]
    batches: list[bytes]
    """Entries that follow the segments and are only in memory, because the disk is unwritable."""
    clock: StoredClock | None = None
    """The clock to continue with; None for the system clock."""
    shutdown: Shutdown | None = None
    """Set if this is the first process since a reboot."""
