"""The delivery log of one device: manages its cursors, appends entries, and records which cursor lost what.

All calls must come from one event loop. `take` is called at the end of each turn, and its result is stored together
with the sessions. `retention.py` reclaims space. No method raises: messages that cannot be kept are recorded as losses.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from itertools import chain, count, product
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from flockmq_broker.base.logs import get_logger
from flockmq_broker.storage.delivery_log.back_pressure import FEW_BYTES, PublisherThrottle
from flockmq_broker.storage.delivery_log.clock import CLOCK, LogClock, Shift
from flockmq_broker.storage.delivery_log.cursor import CURSOR_PREFIX, NOTES, LogCursor, StoredCursor
from flockmq_broker.storage.delivery_log.early_expiry import (
    EARLY_EXPIRY,
    EarlyExpiry,
    StoredExpiries,
)
from flockmq_broker.storage.delivery_log.entries import LogEntries
from flockmq_broker.storage.delivery_log.entry import (
    OVERHEAD_BYTES,
    LogEntry,
    decode_entries,
    end_of,
    size_of,
    slots_of,
)
from flockmq_broker.storage.delivery_log.losses import CursorKind, Loss, LossCause
from flockmq_broker.storage.delivery_log.segment import BLOCK_BYTES
from flockmq_broker.storage.delivery_log.segments import SegmentFiles
from flockmq_broker.storage.delivery_log.store_interface import StoredLog

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.storage.delivery_log.continuity import RunTracker
    from flockmq_broker.storage.delivery_log.early_expiry import Correction
    from flockmq_broker.storage.delivery_log.store_interface import LogChanges

logger = get_logger(__name__)

LOSSES_MAX: Final = 20
"""Number of recent losses that are remembered; more do not fit on a screen. Expired sessions are evicted first."""
LOSS_JOINED_MS: Final = 86_400_000
"""Losses of one cursor with one cause are merged until a day has passed without any."""
LOSSES_LOGGED_MS: Final = 60_000
"""At most LOSSES_MAX loss warnings are logged within this time."""
SLOTS_MAX: Final = 1 << 16
"""More slots than there can be sessions. A higher stored slot indicates corruption."""
_END: Final = "end"
_SHIFTS: Final = "shifts"
_LOSSES: Final = "losses"
_encode: Final = msgspec.msgpack.encode


class DeliveryLog:
    """The delivery log.

    Args:
        stored: The stored log; with None, the log is held in memory only.
        device: This device's id. Only messages with this origin are throttled.
        on_lost: Called with kind and name of a cursor, how many messages it has lost, and why.
        on_released: Called when throttled publishers may continue.
        on_corrected: Called with what a step of the wall clock means for messages from before the last reboot.
        on_clock_set: Called after such a step, so that other stored times are corrected in the same commit.
    """

    def __init__(
        self,
        stored: StoredLog | None = None,
        device: str = "",
        *,
        on_lost: Callable[[CursorKind, str, int, LossCause], None] = lambda *_: None,
        on_released: Callable[[], None] = lambda: None,
        on_corrected: Callable[[Correction], None] = lambda _: None,
        on_clock_set: Callable[[], None] = lambda: None,
    ) -> None:
        self.device = device
        self._on_lost, self._on_corrected, self._on_clock_set = on_lost, on_corrected, on_clock_set
        empty = StoredLog(SegmentFiles(Path()), {}, [])
        segments, values, batches, resumed, shutdown = stored or empty
        states = _stored_cursors(values)
        end = max(
            segments.end,
            _decode(values, _END, int) or 1,
            end_of(batches[-1]) if batches else 1,
            *(state.position for state in states.values()),
        )
        clock = LogClock(end, _decode(values, _SHIFTS, list[Shift]) or [], resumed)
        self.entries = LogEntries(segments, batches, clock, end)
        if stored is not None and clock.stored != resumed:
            self.entries.set_value(CLOCK, _encode(clock.stored))
        expiries = _decode(values, EARLY_EXPIRY, StoredExpiries)
        self.early_expiry = EarlyExpiry(self.entries, expiries, shutdown)
        self.bytes_max = segments.bytes_max
        """The current size limit on disk."""
        self.throttle = PublisherThrottle(lambda: self.bytes_max, on_released)
        self.stalled_turn = 0
        """The turn whose write is stalled, so that no position is stored; 0 if there is none."""
        self.losses: list[Loss] = _decode(values, _LOSSES, list[Loss]) or []
        """The recent losses, the newest last."""
        self.cursors = {
            (kind, name): LogCursor(kind, name, state, self.entries, self.lose)
            for (kind, name), state in states.items()
        }
        for (kind, name), cursor in self.cursors.items():
            cursor.notes = values.get(f"{NOTES}{kind} {name}", b"")
        self.runs: RunTracker | None = None
        """Tracks gap-free runs of messages. Set only on devices with a bridge."""
        self.group: list[LogEntry] = []
        """Entries that `append` has buffered and not logged yet."""
        self._cursors: list[LogCursor] = []
        """The cursors that the entries in `group` are for."""
        self._group_bytes = self._group_bytes_max = 0
        self._has_lost = False
        self._count_waiting(batches)

    def open(
        self, kind: CursorKind, name: str, keep_s: float = 0.0, *, stored: bool = True
    ) -> LogCursor:
        """Return the cursor with this kind and name. A new cursor begins at the end of the log."""
        cursor = self.cursors.get((kind, name))
        if cursor is None:
            used = {other.slot for other in self.cursors.values()}
            state = StoredCursor(next(s for s in count() if s not in used), self.entries.end)
            cursor = self.cursors[kind, name] = LogCursor(
                kind, name, state, self.entries, self.lose
            )
        cursor.keep_s, cursor.is_stored, cursor.is_used = keep_s, stored, True
        cursor.store()
        return cursor

    def close(self, cursor: LogCursor) -> None:
        """Remove a cursor, and discard its pending messages."""
        del self.cursors[cursor.kind, cursor.name]
        if cursor.is_stored:  # so that positions continue even if no segment is left
            self.entries.set_value(_END, _encode(self.entries.end))
        cursor.forget()
        self.throttle.forget(cursor)
        if not self.cursors:
            self.entries.release(self.entries.end)

    def rename(self, cursor: LogCursor, kind: CursorKind, name: str) -> None:
        """Give a cursor an unused name, keeping its pending messages. The cursor is persistent from now on."""
        del self.cursors[cursor.kind, cursor.name]
        self.cursors[kind, name] = cursor
        cursor.rename(kind, name)

    def append(self, cursors: list[LogCursor], entry: LogEntry) -> None:
        """Log a message for these cursors, filling in its position, time and slots.

        If all cursors have `allows_batching`, the entry is batched with following entries for the same cursors, which
        is cheaper. The batch is logged at the latest before the next mesh event, or at the end of the turn.
        """
        if cursors != self._cursors:
            self.log_group()
            self._cursors = cursors
            self._group_bytes_max = BLOCK_BYTES * all(cursor.allows_batching for cursor in cursors)
        self.group.append(entry)
        self._group_bytes += len(entry.payload) + OVERHEAD_BYTES
        self.entries.is_changed = True
        if self._group_bytes > self._group_bytes_max:
            self.log_group()

    def on_event(self, event: Event) -> None:
        """Handle a mesh event on a device with a bridge, before its messages are routed."""
        self.log_group()
        if self.runs is not None:
            self.runs.on_event(event)

    def log_group(self) -> None:
        """Log the entries that `append` has buffered."""
        group, cursors, entries = self.group, self._cursors, self.entries
        if not group:
            return
        self.group, self._group_bytes, now_ms = [], 0, entries.clock.now_ms()
        for entry in group:
            entry.at_ms = now_ms
        if self.runs is not None:
            self.runs.annotate(group)
        if not entries.has_room:
            for entry, cursor in product(group, cursors):
                if not cursor.offer_unlogged(entry):
                    self.lose(cursor.kind, cursor.name, 1, (now_ms, now_ms), LossCause.NOT_STORED)
            return
        slots, size_bytes = 0, size_of(group)
        for cursor in cursors:
            slots |= 1 << cursor.slot
        entries.add(group, slots, size_bytes)
        is_behind = False
        for cursor in cursors:
            cursor.on_logged(group, size_bytes)
            is_behind = is_behind or cursor.waiting_bytes > FEW_BYTES
        for entry in group if is_behind else ():
            if entry.qos and entry.origin == self.device:
                self.throttle.on_published(cursors, entry.topic, entry.size_bytes)

    def lose(
        self,
        kind: CursorKind,
        name: str,
        messages: int,
        times_ms: tuple[int, int],
        cause: LossCause,
    ) -> None:
        """Record that a cursor has lost messages. `times_ms` has the times of the first and the last of them."""
        self._on_lost(kind, name, messages, cause)
        if (cursor := self.cursors.get((kind, name))) is not None:
            cursor.lost += messages
            cursor.on_lost(times_ms[1], cause)
        (from_ms, to_ms), now_ms = times_ms, self.entries.clock.now_ms()
        for index, earlier in enumerate(self.losses):
            is_same = (earlier.kind, earlier.name, earlier.cause) == (kind, name, cause)
            if is_same and now_ms - earlier.at_ms < LOSS_JOINED_MS:
                del self.losses[index]
                messages, from_ms = messages + earlier.messages, earlier.from_ms
                break
        else:
            if cause is not LossCause.EXPIRED and self._may_warn(now_ms):
                logger.warning("%s %s loses messages: %s", kind, name, cause)
        self.losses.append(Loss(kind.value, name, messages, from_ms, to_ms, cause.value, now_ms))
        while len(self.losses) > LOSSES_MAX:
            expired = (at for at, loss in enumerate(self.losses) if loss.cause == LossCause.EXPIRED)
            del self.losses[next(expired, 0)]
        self._has_lost = self.entries.is_changed = True

    def withdraw_loss(
        self, kind: CursorKind, name: str, cause: LossCause, messages: int | None = None
    ) -> None:
        """Take back a cursor's losses for one cause, all or this many messages, since they have arrived after all."""
        for index, loss in reversed(list(enumerate(self.losses))):
            if (loss.kind, loss.name, loss.cause) == (kind, name, cause) and messages != 0:
                if messages is not None and messages < loss.messages:
                    self.losses[index] = replace(loss, messages=loss.messages - messages)
                else:
                    del self.losses[index]
                messages = None if messages is None else max(0, messages - loss.messages)
                self._has_lost = self.entries.is_changed = True

    def on_freed(self, freed: list[tuple[int, bytes, int]]) -> None:
        """Shorten the backlogs that have entries whose payloads were dropped; see `SegmentFiles.drop_expired`."""
        by_slots: defaultdict[bytes, list[tuple[int, int]]] = defaultdict(list)
        for position, slots, size_bytes in freed:
            by_slots[slots].append((position, size_bytes))
        by_slot = {cursor.slot: cursor for cursor in self.cursors.values()}
        for slots, sizes in by_slots.items():
            all_bytes = sum(size for _, size in sizes)
            for cursor in filter(None, map(by_slot.get, slots_of(slots))):
                dropped_sizes = sizes[: bisect_left(sizes, (cursor.position, 0))]
                freed_bytes = all_bytes - sum(size for _, size in dropped_sizes)
                cursor.waiting_bytes = max(0, cursor.waiting_bytes - freed_bytes)

    def _may_warn(self, now_ms: int) -> bool:
        """Return whether the rate limit allows another loss warning. Expired sessions do not count."""
        losses = [loss for loss in self.losses if loss.cause != LossCause.EXPIRED]
        return len(losses) < LOSSES_MAX or now_ms - losses[0].at_ms > LOSSES_LOGGED_MS

    def follow_clock(self) -> None:
        """Correct the times of this boot's entries if the wall clock was stepped."""
        entries, clock = self.entries, self.entries.clock
        if step_ms := clock.follow(entries.end):
            for cursor in self.cursors.values():
                if cursor.waiting and cursor.position >= clock.first:
                    cursor.since_ms += step_ms
                    cursor.store()
            if entries.end > clock.first:
                entries.set_value(_SHIFTS, _encode(clock.shifts))
                entries.set_value(_END, _encode(entries.end))
            entries.set_value(CLOCK, _encode(clock.stored))
            self._correct_expiries()
            self._on_clock_set()
        elif self.early_expiry.needs_correction:
            self._correct_expiries()

    def _correct_expiries(self) -> None:
        if (correction := self.early_expiry.correct()) is not None:
            times_ms = 0, self.entries.clock.now_ms()
            for (kind, name), messages in correction.lost.items():
                self.lose(kind, name, messages, times_ms, LossCause.CLOCK_AHEAD)
            self._on_corrected(correction)

    def store_counts(self) -> None:
        """Store each cursor's number of pending entries, so that the next start notices if some are missing."""
        for cursor in self.cursors.values():
            if cursor.waiting != cursor.stored_waiting:
                cursor.store()

    def take(self) -> LogChanges:
        """Return the changes to store with this turn. Call it if `entries.is_changed`."""
        self.log_group()
        if self._has_lost:
            self._has_lost = False
            self.entries.set_value(_LOSSES, _encode(self.losses))
        if (expiries := self.early_expiry.take()) is not None:
            self.entries.set_value(EARLY_EXPIRY, _encode(expiries))
        return self.entries.take()

    def _count_waiting(self, batches: list[bytes]) -> None:
        """Count each cursor's pending entries. Only segments that contain a cursor's position are decoded."""
        by_slot = {cursor.slot: cursor for cursor in self.cursors.values()}
        segments = self.entries.segments
        for segment in segments.all if by_slot else ():
            first, end = segment.contents.first, segment.contents.end
            inside: dict[int, LogCursor] = {}
            for slots, (messages, size_bytes) in segment.contents.amounts.items():
                for cursor in filter(None, map(by_slot.get, slots_of(slots))):
                    if cursor.position <= first:
                        cursor.waiting += messages
                        cursor.waiting_bytes += size_bytes
                    elif cursor.position < end:
                        inside[cursor.slot] = cursor
            if inside:
                _count(segments.entries_of(segment), inside)
        behind = chain.from_iterable(map(decode_entries, batches))
        _count((entry for entry in behind if entry.position >= segments.end), by_slot)
        for cursor in by_slot.values():
            if (missing := cursor.stored_waiting - cursor.waiting) > 0:
                times_ms = cursor.since_ms, self.entries.clock.now_ms()
                self.lose(cursor.kind, cursor.name, missing, times_ms, LossCause.DAMAGED)
                cursor.store()


def _count(entries: Iterable[LogEntry], by_slot: dict[int, LogCursor]) -> None:
    cursors: dict[bytes, list[LogCursor]] = {}
    for entry in entries:
        if entry.slots not in cursors:
            cursors[entry.slots] = list(filter(None, map(by_slot.get, slots_of(entry.slots))))
        size_bytes = entry.size_bytes
        for cursor in cursors[entry.slots]:
            if entry.position >= cursor.position:
                cursor.waiting += 1
                cursor.waiting_bytes += size_bytes


def _stored_cursors(values: dict[str, bytes]) -> dict[tuple[CursorKind, str], StoredCursor]:
    states: dict[tuple[CursorKind, str], StoredCursor] = {}
    for key in values:
        kind, _, name = key.removeprefix(CURSOR_PREFIX).partition(" ")
        if key.startswith(CURSOR_PREFIX) and kind in tuple(CursorKind):
            state = _decode(values, key, StoredCursor)
            if state is not None and 0 <= state.slot < SLOTS_MAX:
                states[CursorKind(kind), name] = state
    return states


def _decode(values: dict[str, bytes], name: str, kind: object) -> Any:
    """Return a stored value; None if there is none, or it is damaged."""
    try:
        return msgspec.msgpack.decode(values[name], type=kind) if name in values else None
    except ValueError:
        logger.error("the delivery log's record %r is damaged, and ignored", name)
        return None
