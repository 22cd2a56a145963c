"""Access to all entries of the delivery log: older entries in segments, and those since the last checkpoint in memory.

All calls must come from one event loop. While nothing can be stored, entries are buffered up to a limit, and then
refused.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.storage.delivery_log.entry import (
    ReadResult,
    decode_entries,
    encode_entries,
    end_of,
    pick,
)
from flockmq_broker.storage.delivery_log.segment import BLOCK_BYTES
from flockmq_broker.storage.delivery_log.store_interface import LogChanges

if TYPE_CHECKING:
    from flockmq_broker.storage.delivery_log.clock import LogClock
    from flockmq_broker.storage.delivery_log.entry import LogEntry, LogQuery
    from flockmq_broker.storage.delivery_log.segments import SegmentFiles

logger = get_logger(__name__)

RETRY_S: Final = 1.0
"""Time between attempts to read from disk, for as long as a cursor waits. The value is an estimate."""
MEMORY_BYTES_MAX: Final = 80 * 1024 * 1024
"""Limit on entries that are not in a segment yet. It exceeds the journals' limit, so an entry that could be stored is
never refused."""
UNSTORED_BYTES_MAX: Final = 8 * 1024 * 1024
"""Limit on entries that are not in a journal yet: 50,000 small ones. Each attempt to store them takes up to 10 ms
(estimated)."""
BATCHES_AT_ONCE: Final = 500
"""Batches in memory that are decoded before yielding to the event loop, up to BLOCK_BYTES: half a millisecond."""


class _Batch(msgspec.Struct, gc=False):
    end: int
    encoded: bytes


_END: Final = attrgetter("end")


class LogEntries:
    """Appends and reads entries.

    Args:
        segments: The entries on disk.
        batches: Encoded entries that follow the segments.
        clock: Supplies the entries' times.
        end: The position of the next entry.
    """

    def __init__(
        self, segments: SegmentFiles, batches: list[bytes], clock: LogClock, end: int
    ) -> None:
        self.segments = segments
        self.clock = clock
        self.end = end
        """The position of the next entry."""
        self.is_changed = False
        """Whether `take` has changes to return."""
        self._changes = LogChanges()
        self._new: list[LogEntry] = []
        self._new_bytes = 0
        self._batches = [_Batch(end_of(batch), batch) for batch in batches]
        self._memory_bytes = sum(map(len, batches))
        self._changed_bytes = self._taken_bytes = self._unstored_bytes = 0
        self._reading = asyncio.Lock()
        """Serialises disk reads. Otherwise cursors could occupy all threads, and syncs would wait."""

    @property
    def has_room(self) -> bool:
        """Whether another entry may be added."""
        return self._memory_bytes < MEMORY_BYTES_MAX and self._unstored_bytes < UNSTORED_BYTES_MAX

    @property
    def changed_bytes(self) -> int:
        """The size of the encoded entries that the next `take` returns."""
        return self._changed_bytes

    def add(self, new: list[LogEntry], slots: int, size_bytes: int) -> None:
        """Append entries for the cursors in the bit mask `slots`, filling in their slots and positions."""
        encoded_slots = slots.to_bytes((slots.bit_length() + 7) >> 3, "little")
        position = self.end
        for entry in new:
            entry.position, entry.slots = position, encoded_slots
            position += 1
        self.end, self.is_changed = position, True
        self._changes.slots |= slots
        self._new += new
        self._new_bytes += size_bytes
        if self._new_bytes >= BLOCK_BYTES:
            self._encode_new()

    def set_value(self, name: str, value: bytes | None) -> None:
        """Store a metadata value together with the entries; None deletes it."""
        self._changes.values[name] = value
        self.is_changed = True

    def on_advanced(self, slot: int, position: int) -> None:
        """Record that a slot's cursor needs no entry before `position`, once this turn is stored."""
        self._changes.cursor_positions[slot] = position

    def take(self) -> LogChanges:
        """Return and reset the changes that have to be stored."""
        self._encode_new()
        self.release(self.segments.end)
        taken, self._changes, self.is_changed = self._changes, LogChanges(), False
        self._taken_bytes, self._changed_bytes, self._unstored_bytes = self._changed_bytes, 0, 0
        return taken

    def put_back(self, changes: LogChanges) -> None:
        """Restore the result of the last `take`, because it could not be stored."""
        changes.merge(self._changes)
        self._changes, self.is_changed = changes, True
        self._unstored_bytes = self._changed_bytes = self._changed_bytes + self._taken_bytes

    def release(self, position: int) -> None:
        """Free the memory of the entries before a position."""
        batches = self._batches
        if batches and batches[0].end <= position:
            count = bisect_right(batches, position, key=_END)
            self._memory_bytes -= sum(len(batch.encoded) for batch in batches[:count])
            del batches[:count]

    async def read(self, query: LogQuery) -> ReadResult:
        """Return the next entries that match a query. The result is empty only at the end of the log."""
        while True:
            if query.position < self.segments.end:
                result = await self._read_disk(query)
            else:
                result = self._read_memory(query)
            if result.entries or result.position >= self.end:
                self._bring_up_to_date(result.entries)
                return result
            query = query._replace(position=result.position)
            await asyncio.sleep(0)

    async def _read_disk(self, query: LogQuery) -> ReadResult:
        async with self._reading:
            is_reported = False
            while True:
                try:
                    return await asyncio.to_thread(self.segments.read, query)
                except (OSError, RuntimeError) as error:  # out of descriptors or threads
                    if not is_reported:
                        logger.warning("the delivery log cannot be read now: %s", error)
                    is_reported = True
                await asyncio.sleep(RETRY_S)

    def _read_memory(self, query: LogQuery) -> ReadResult:
        self._encode_new()
        start = bisect_right(self._batches, query.position, key=_END)
        encoded_batches: list[bytes] = []
        end, size_bytes = self.end, 0
        for batch in self._batches[start : start + BATCHES_AT_ONCE]:
            encoded_batches.append(batch.encoded)
            end, size_bytes = batch.end, size_bytes + len(batch.encoded)
            if size_bytes >= BLOCK_BYTES:
                break
        return pick(map(decode_entries, encoded_batches), query, end)

    def _bring_up_to_date(self, entries: list[LogEntry]) -> None:
        """Correct the times of entries, and subtract from their expiry how long they have waited."""
        clock, now_ms = self.clock, self.clock.now_ms()
        for entry in entries:
            if clock.shifts:
                entry.at_ms = clock.corrected(entry.position, entry.at_ms)
            if entry.properties and (lifetime_ms := expiry_ms(entry.properties)):
                if not entry.has_expired and now_ms - entry.at_ms >= lifetime_ms:
                    entry.has_expired, entry.expired_ms = True, entry.at_ms + lifetime_ms
                entry.properties = reduce_expiry(entry.properties, now_ms - entry.at_ms)

    def _encode_new(self) -> None:
        if self._new:
            encoded = encode_entries(self._new)
            self._new, self._new_bytes = [], 0
            self._batches.append(_Batch(self.end, encoded))
            self._changes.batches.append(encoded)
            self._memory_bytes += len(encoded)
            self._changed_bytes += len(encoded)
