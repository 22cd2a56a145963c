"""Tracks the position and the backlog of one consumer of the delivery log.

A cursor knows how many entries are pending. If it finds fewer, the rest are recorded as lost to corruption.

All calls must come from one event loop. When the log is full, the position may be advanced during a read. No method
raises.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.storage.delivery_log.entry import LogQuery, size_of
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_broker.storage.delivery_log.entries import LogEntries
    from flockmq_broker.storage.delivery_log.entry import LogEntry, ReadResult

logger = get_logger(__name__)

T = TypeVar("T")

CURSOR_PREFIX: Final = "reader "
"""Prefix of the metadata keys of stored cursors, which continue with the cursor's kind and name."""
NOTES: Final = "notes "
"""Prefix of the metadata keys of notes: data that a cursor's owner stores with the cursor."""
MESSAGES_AT_ONCE: Final = 1000
BYTES_AT_ONCE: Final = 1024 * 1024


class StoredCursor(msgspec.Struct, array_like=True):
    """The stored form of a cursor."""

    slot: int
    position: int
    waiting: int = 0
    """A lower bound on the pending entries. The exact number is counted at start."""
    since_ms: int = 0
    keep_s: float = 0.0


class LogCursor:
    """The position of one consumer in the log, such as a session or a bridge, and the entries that wait for it.

    The log stores each message once. An entry names the slots of the cursors that it is for, and a cursor reads only
    the entries with its slot.

    Args:
        kind: The kind of cursor.
        name: The cursor's name, unique within its kind.
        stored: The cursor's initial state.
        entries: The log's entries.
        lose: Records a loss. Called with kind, name, number of messages, their first and last time, and the cause.
    """

    def __init__(
        self,
        kind: CursorKind,
        name: str,
        stored: StoredCursor,
        entries: LogEntries,
        lose: Callable[[CursorKind, str, int, tuple[int, int], LossCause], None],
    ) -> None:
        self.kind, self.name = kind, name
        self.slot = stored.slot
        self.position = stored.position
        """All entries before this position are done."""
        self.waiting = self.waiting_bytes = 0
        self.since_ms = stored.since_ms
        """When the oldest pending entry, or its predecessor, was logged."""
        self.keep_s = stored.keep_s
        """How long entries are kept for this cursor; 0: as long as there is space."""
        self.is_stored = True
        """Whether the cursor survives a restart."""
        self.is_used = False
        """Whether the cursor was opened since the start."""
        self.stored_waiting = stored.waiting
        self.lost = 0
        """Number of messages lost since the start."""
        self.filters: tuple[str, ...] = ()
        """The topic filters of a cursor that is not a session's backlog."""
        self.wants: Callable[[str, int, int], bool] = lambda *_: True
        """Decides whether to log a message that matches the cursor's filters, given topic, QoS and bridge mark."""
        self.allows_batching = False
        """Whether new entries may be batched until later in the turn; see `DeliveryLog.append`."""
        self.offer_logged: Callable[[list[LogEntry]], bool] = lambda _: False
        """Is offered new entries, and returns True if it consumed them directly, so that `wait` is not woken. It may
        call `advance`; `end` does not include the new entries yet."""
        self.offer_unlogged: Callable[[LogEntry], bool] = lambda _: False
        """Is offered a message that cannot be logged, and returns True if it buffers the message itself."""
        self.on_lost: Callable[[int, LossCause], None] = lambda *_: None
        """Called when messages are lost, with the time of the last of them and the cause."""
        self.notes = b""
        """The encoded data that the owner has stored with this cursor."""
        self._entries = entries
        self._lose = lose
        self.end = entries.end
        """A position after the cursor's last entry."""
        self._logged: asyncio.Event | None = None

    async def read(
        self,
        position: int,
        messages_max: int = MESSAGES_AT_ONCE,
        bytes_max: int = BYTES_AT_ONCE,
        matches: Callable[[str], object] | None = None,
    ) -> ReadResult:
        """Return the next entries from a position on whose topics match. Empty only at the end of the log."""
        position = max(position, self.position)
        is_oldest = position == self.position and matches is None
        result = await self._entries.read(
            LogQuery(self.slot, position, messages_max, bytes_max, matches)
        )
        if is_oldest and position == self.position:
            if result.entries:
                self.since_ms = result.entries[0].at_ms
            elif self.waiting:
                self.lose_rest(result.position)
        return result

    def lose_rest(self, position: int) -> None:
        """Record all pending entries as lost, because reading up to `position` did not find them."""
        times = self.since_ms, self._entries.clock.now_ms()
        self._lose(self.kind, self.name, self.waiting, times, LossCause.DAMAGED)
        self._move(position, self.waiting, self.waiting_bytes, 0)

    async def wait(self, position: int) -> None:
        """Return when there may be an entry at or after a position, or when `wake` is called."""
        if self.end <= position:
            self._logged = self._logged or asyncio.Event()
            await self._logged.wait()

    def wake(self) -> None:
        """Make `wait` return."""
        if self._logged is not None:
            self._logged.set()
            self._logged = None

    def read_notes(self, kind: type[T]) -> T | None:
        """Return the value that the owner stored with this cursor; None if there is none, or it is corrupt."""
        try:
            return msgspec.msgpack.decode(self.notes, type=kind) if self.notes else None
        except ValueError:
            logger.error(
                "the delivery records of %s %s are damaged, and ignored", self.kind, self.name
            )
            return None

    def store_notes(self, notes: object) -> None:
        """Store a value for the cursor's owner in this turn's commit. An empty value takes no space."""
        encoded = msgspec.msgpack.encode(notes) if notes else b""
        if encoded != self.notes:
            self.notes = encoded
            self._entries.set_value(f"{NOTES}{self.kind} {self.name}", encoded or None)

    def advance(self, entries: Sequence[LogEntry]) -> int:
        """Mark the cursor's oldest entries as done, and return how many of them were still pending."""
        done = entries
        if done and done[0].position < self.position:
            done = [entry for entry in entries if entry.position >= self.position]
        if done:
            self._move(entries[-1].position + 1, len(done), size_of(done), entries[-1].at_ms)
        return len(done)

    async def skip_to(self, position: int, cause: LossCause | None = None) -> None:
        """Skip all entries before a position. With a `cause`, record them as lost."""
        position, slot = min(position, self._entries.end), self.slot
        while self.position < position:
            from_ms = self.since_ms
            segment = next(
                (
                    candidate
                    for candidate in self._entries.segments.all
                    if candidate.contents.end > self.position
                ),
                None,
            )
            if (
                segment
                and self.position <= segment.contents.first < segment.contents.end <= position
            ):
                contents = segment.contents
                amounts = [
                    amount
                    for slots, amount in contents.amounts.items()
                    if int.from_bytes(slots, "little") >> slot & 1
                ]
                count = sum(messages for messages, _ in amounts)
                at_ms = self._entries.clock.corrected(contents.end - 1, contents.last_ms)
                self._move(contents.end, count, sum(size for _, size in amounts), at_ms)
            else:
                result = await self.read(self.position)
                skipped = [entry for entry in result.entries if entry.position < position]
                from_ms, count = self.since_ms, self.advance(skipped)
                if len(skipped) < len(result.entries) or not skipped:
                    self._move(max(position, self.position), 0, 0, self.since_ms)
            if count and cause is not None:
                self._lose(self.kind, self.name, count, (from_ms, self.since_ms), cause)
            await asyncio.sleep(0)

    async def position_at(self, wall_ms: int) -> int:
        """Return the position of the first entry logged at or after a time; the end if there is none."""
        position, clock = self.position, self._entries.clock
        for segment in self._entries.segments.all:
            if clock.corrected(segment.contents.end - 1, segment.contents.last_ms) >= wall_ms:
                break
            position = segment.contents.end
        while True:
            result = await self.read(position)
            later = (entry.position for entry in result.entries if entry.at_ms >= wall_ms)
            if (first := next(later, None)) is not None:
                return first
            if not result.entries:
                return result.position
            position = result.position
            await asyncio.sleep(0)

    # Called by the log.

    def on_logged(self, entries: list[LogEntry], size_bytes: int) -> None:
        """Count new entries."""
        if not self.waiting:
            self.position, self.since_ms = entries[0].position, entries[0].at_ms
        self.waiting += len(entries)
        self.waiting_bytes += size_bytes
        if not self.offer_logged(entries):
            self.wake()
        self.end = entries[-1].position + 1

    def store(self) -> None:
        """Store the cursor's state in this turn's commit."""
        if self.is_stored:
            self.stored_waiting = self.waiting
            keep_s = self.keep_s or 0  # one byte instead of nine
            state = StoredCursor(self.slot, self.position, self.waiting, self.since_ms, keep_s)
            self._entries.set_value(self._key, msgspec.msgpack.encode(state))

    def rename(self, kind: CursorKind, name: str) -> None:
        """Store the cursor under another name."""
        if self.is_stored:
            self._entries.set_value(self._key, None)
        self.kind, self.name, self.is_stored = kind, name, True
        self.store()

    def forget(self) -> None:
        """Delete the cursor's stored state, and discard its backlog."""
        if self.is_stored:
            self._entries.set_value(self._key, None)
            self.store_notes(None)
        self.is_stored, self.waiting, self.waiting_bytes = False, 0, 0
        self.position = self._entries.end

    @property
    def _key(self) -> str:
        return f"{CURSOR_PREFIX}{self.kind} {self.name}"

    def _move(self, position: int, messages: int, size_bytes: int, at_ms: int) -> None:
        self.position = position
        self.waiting -= messages
        # An entry may have lost its payload since it was read, and then counts twice.
        self.waiting_bytes = max(0, self.waiting_bytes - size_bytes) if self.waiting else 0
        self.since_ms = max(self.since_ms, at_ms)
        self._entries.on_advanced(self.slot, position)
        self.store()
