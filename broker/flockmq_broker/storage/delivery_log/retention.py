"""Retention and compaction of the delivery log: drops what was read, what is too old, and what does not fit.

When the log is full, expired messages and flockmq's own superseded values lose their payloads. Then the cursor with the
largest backlog loses its oldest messages, until an eighth of the log is free. So a session for `#` that never returns
does not harm a cursor that needs little: their shared segments are rewritten with only the entries still needed.

A file is changed only after the cursor positions that allow the change are synced. Otherwise a power cut could move a
cursor back before entries that are gone. On a full disk no positions can be stored, but files that no cursor needs are
still deleted.

An expired entry stays as a placeholder, since cursors and replicas of sessions count entries. If other programs fill
the disk, the log stops growing, but gives up nothing that it has.
"""

from __future__ import annotations

import asyncio
import os
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.logs import get_logger
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.storage.threads import in_thread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.storage.delivery_log.log import DeliveryLog
    from flockmq_broker.storage.delivery_log.segments import Segment

logger = get_logger(__name__)

CHECK_S: Final = 5.0
"""Interval between checks. A flood of messages may exceed the log's limit for this long."""
CHECKS_PER_COUNT: Final = 12
"""The cursors' counts are stored after this many checks: about once per checkpoint."""
FREE_BYTES_MIN: Final = 128 * 1000 * 1000
"""Space that the log leaves free on its disk: twice the maximum size of the journals."""
SMALL_BYTES: Final = 16 * 1000 * 1000
"""Space that the log may always use, however full the disk is."""
FULL_FRACTION: Final = 7 / 8
"""The fraction of its limit that a full log is reduced to. With more, segments would be rewritten for little gain."""
EXPIRED_FRACTION_MIN: Final = 1 / 16
"""The fraction of a segment that must have expired for it to be rewritten. The value is an estimate."""
SPARED_SEGMENTS: Final = 2
"""The newest segments that are kept although all cursors have passed them, while that cannot be stored. Their messages
may only have reached a session's queue, which a kill then loses. Two segments hold more than one refill of a queue."""
AGE_SLACK: Final = 1 / 16
"""Entries may exceed their retention time by this fraction, so that many are dropped at once."""


class _SegmentUsage(NamedTuple):
    """How much of a segment is still needed."""

    segment: Segment
    slots: int
    """The bit mask of the cursors that have not passed the segment."""
    needed_bytes: float


class LogCompactor:
    """Keeps one log within its limits.

    Args:
        log: The log.
        save: Returns when all changes so far survive a power cut, or raises `StoreFailed`.
        flush: Requests the end of a turn, which stores the changes.
        value_of: Returns the retained value of a topic. It is called in a thread.
    """

    def __init__(
        self,
        log: DeliveryLog,
        save: Callable[[], Awaitable[None]],
        flush: Callable[[], None],
        value_of: Callable[[str], bytes | None],
    ) -> None:
        self._log = log
        self._segments = log.entries.segments
        self._save = save
        self._flush = flush
        self._value_of = value_of
        self._frozen_size_bytes = 0
        """The size of the log when its disk became nearly full; 0 while the disk has space."""

    async def keep(self, seconds_to_tick: Callable[[float], float]) -> None:
        """Enforce the limits periodically, until cancelled."""
        while True:
            for _ in range(CHECKS_PER_COUNT):
                await asyncio.sleep(seconds_to_tick(CHECK_S))
                await self.enforce_limits()
            self._log.store_counts()

    async def enforce_limits(self) -> None:
        """Drop entries that are too old or exceed the size limit, and reclaim unused space."""
        log = self._log
        log.follow_clock()
        log.entries.release(self._segments.end)
        await self._drop_old()
        if self._segments.all:
            log.bytes_max = self._find_bytes_max()
            is_full = self._segments.size_bytes > log.bytes_max
            if is_full:
                await self._drop_expired()
                await self._drop_from_largest()
            await self._reclaim_space(rewrites=is_full)
        if log.entries.is_changed:
            self._flush()

    async def _drop_old(self) -> None:
        log, clock = self._log, self._log.entries.clock
        for cursor in list(log.cursors.values()):
            keep_ms = cursor.keep_s * 1000
            is_old = clock.now_ms() - cursor.since_ms > keep_ms * (1 + AGE_SLACK)
            if keep_ms and cursor.waiting and is_old and not clock.may_be_wrong:
                position = await cursor.position_at(int(clock.now_ms() - keep_ms))
                await cursor.skip_to(
                    position, None if cursor.kind is CursorKind.PAST else LossCause.TOO_OLD
                )
            if not cursor.is_used and not cursor.waiting:  # no longer configured
                log.close(cursor)

    def _find_bytes_max(self) -> int:
        """Return the current size limit. If other files fill the disk, the log stops growing but does not shrink."""
        size_bytes, configured = self._segments.size_bytes, self._segments.bytes_max
        try:
            disk = os.statvfs(self._segments.folder)
        except OSError:
            return configured
        spare_bytes = disk.f_bavail * disk.f_frsize - FREE_BYTES_MIN
        self._frozen_size_bytes = 0 if spare_bytes > 0 else self._frozen_size_bytes or size_bytes
        return min(
            configured, max(SMALL_BYTES, self._frozen_size_bytes or size_bytes + spare_bytes)
        )

    def _needs_room(self) -> bool:
        return sum(use.needed_bytes for use in self._uses()) > self._log.bytes_max * FULL_FRACTION

    async def _drop_expired(self) -> None:
        """Drop the payloads of expired messages, the oldest first, until there is room."""
        clock = self._log.entries.clock
        for segment in () if clock.may_be_wrong else self._segments.all:
            now_ms = clock.now_ms()
            shift_ms = clock.corrected(segment.contents.end - 1, 0)
            if segment.contents.expired_fraction(now_ms - shift_ms) < EXPIRED_FRACTION_MIN:
                continue
            if not self._needs_room():
                return
            try:
                freed = await in_thread(
                    partial(self._segments.drop_expired, segment, now_ms, clock, self._value_of)
                )
            except (OSError, StoreFailed) as error:  # the store reports disk failures itself
                logger.debug("no space can be freed in the delivery log: %s", error)
                return
            self._log.on_freed(freed)

    async def _drop_from_largest(self) -> None:
        while self._needs_room():
            ends = [segment.contents.end for segment in self._segments.all]
            behind = (cursor for cursor in self._log.cursors.values() if cursor.position < ends[-1])
            largest = max(behind, key=lambda cursor: cursor.waiting_bytes)
            end = next(end for end in ends if end > largest.position)
            await largest.skip_to(end, LossCause.LOG_FULL)

    def _uses(self) -> list[_SegmentUsage]:
        cursors = sorted(self._log.cursors.values(), key=lambda cursor: -cursor.position)
        uses, slots = [], 0
        for segment in self._segments.all:
            while cursors and cursors[-1].position < segment.contents.end:
                slots |= 1 << cursors.pop().slot
            all_bytes = needed_bytes = 0
            for bits, (_, size_bytes) in segment.contents.amounts.items():
                all_bytes += size_bytes
                needed_bytes += size_bytes if int.from_bytes(bits, "little") & slots else 0
            uses.append(
                _SegmentUsage(segment, slots, segment.size_bytes * needed_bytes / all_bytes)
            )
        return uses

    async def _reclaim_space(self, *, rewrites: bool) -> None:
        """Delete the segments that no cursor needs. If `rewrites`, also compact those with the most to gain."""
        uses = self._uses()
        chosen = [use for use in uses if not use.needed_bytes]
        over_bytes = sum(use.segment.size_bytes for use in uses if use.needed_bytes)
        over_bytes -= int(self._log.bytes_max * FULL_FRACTION)
        for use in sorted(uses, key=lambda use: use.needed_bytes / use.segment.size_bytes):
            gained_bytes = int(use.segment.size_bytes - use.needed_bytes)
            if rewrites and over_bytes > 0 and use.needed_bytes and gained_bytes:
                chosen.append(use)
                over_bytes -= gained_bytes
        if not chosen:
            return
        try:
            await self._save()
        except StoreFailed:  # a full disk may recover only if space is freed all the same
            chosen = [use for use in chosen if not use.needed_bytes][:-SPARED_SEGMENTS]
        # Delete first, since that needs no space. Then compact in order, so that small remainders are merged.
        chosen.sort(key=lambda use: (use.needed_bytes > 0, use.segment.contents.first))
        try:
            for use in chosen:
                await in_thread(partial(self._segments.reduce, use.segment, use.slots))
        except (OSError, StoreFailed) as error:  # the store reports disk failures itself
            logger.debug("no space can be freed in the delivery log: %s", error)
