"""What the delivery log and the store give each other.

Besides entries, the log stores a few named values, such as the positions of its readers. The store does not read them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import msgspec

if TYPE_CHECKING:
    from flockmq.broker.log.segments import Segments

__all__ = ["LogChanges", "StoredLog"]


class LogChanges(msgspec.Struct, array_like=True):
    """What has changed in the log."""

    batches: list[bytes] = []
    """New entries in order: MessagePack arrays of them."""
    values: dict[str, bytes | None] = {}
    """By name; None deletes a value."""
    passed: dict[int, int] = {}
    """By slot: the position that its reader has moved to. Only in memory, for the next checkpoint."""

    def merge(self, newer: LogChanges) -> None:
        """Add later changes."""
        self.batches += newer.batches
        self.values |= newer.values
        self.passed |= newer.passed


class StoredLog(NamedTuple):
    """The log at a start."""

    segments: Segments
    values: dict[str, bytes]
    batches: list[bytes]
    """Entries behind the segments, if the disk did not take them."""
