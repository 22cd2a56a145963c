"""Finds the messages that have expired early, because the machine booted with a clock that was ahead.

The time for which a machine was off is known only from its wall clock. If that clock is ahead, messages from before the
reboot seem older than they are. The error shows only when the clock is set back.

So each such message that is dropped as expired is counted, together with how far it was overdue. A message that was ten
minutes overdue is reported as lost if the clock is later set back by more than ten minutes. To make the counts
independent of steps in between, they are kept by clock offset (wall time minus time since boot): here, the offset at
the drop minus ten minutes. They are stored until the next reboot, since the clock may be set while no process runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.limits import CLOCK_STEP_MS
from flockmq_broker.storage.delivery_log.losses import CursorKind

if TYPE_CHECKING:
    from collections import Counter

    from flockmq_broker.storage.delivery_log.entries import LogEntries
    from flockmq_broker.storage.delivery_log.entry import LogEntry
    from flockmq_broker.storage.delivery_log.shutdown import Shutdown

EARLY_EXPIRY: Final = "early expiry"
"""The name of the `StoredExpiries` among the log's values."""
CURSORS_MAX: Final = 128
"""Cursors that are counted by name. Further ones are counted together; `flockmq status` lists only 20 losses."""
NAME_CHARACTERS_MAX: Final = 200
"""Longer names are cut. MQTT allows client ids of 65,535 bytes."""
COUNTS_MAX: Final = 2_048
"""Counts that are kept, which take 20 KB in each commit that changes them. Beyond this limit, offsets are rounded down
more coarsely, so that messages which were almost due are not reported."""
SUMMARY_COUNTS_MAX: Final = 128
"""Distinct expiry times that are kept for retained values, and for own messages. Beyond this limit they are rounded."""
_OTHERS: Final = "(others)"

CursorKey = tuple[CursorKind, str]
Counts = dict[int, int]
"""Numbers of messages, by a time in milliseconds."""


class StoredExpiries(msgspec.Struct, array_like=True):
    """The stored state of `EarlyExpiry`."""

    offset_min_ms: int
    """The offset at which no time has passed during the reboot. A lower one shows that the clock was ahead before the
    reboot, too, or that it is wrong now."""
    first_offset_ms: int
    """The offset at the first start after the reboot."""
    offset_ms: int
    """The offset on which the expiry times in the sessions' queues are based."""
    last_serial: int | None = None
    """None until the queues are restored."""
    rounding_ms: int = CLOCK_STEP_MS
    dropped: dict[CursorKey, Counts] = {}
    """The dropped messages, by the offset below which they were not due."""
    retained: Counts = {}
    own: Counts = {}
    """As in `Shutdown`."""


class Correction(NamedTuple):
    """What a step of the clock means for the messages from before the last reboot."""

    ahead_ms: int
    """How far the clock was ahead at the first start after the reboot."""
    postponed_ms: int
    """How much longer the queued messages from before the reboot have to live."""
    lost: dict[CursorKey, int]
    retained: int
    own: int
    """How many retained values, and messages that are kept for neighbours, are not due but may expire early."""


class EarlyExpiry:
    """Counts the expired messages from before the last reboot.

    Args:
        entries: The log's entries, with their clock.
        stored: The state of an earlier process.
        shutdown: The mesh's stored times, if this is the first process since a reboot.
    """

    def __init__(
        self, entries: LogEntries, stored: StoredExpiries | None, shutdown: Shutdown | None
    ) -> None:
        self._entries, self._is_changed = entries, False
        clock = self._clock = entries.clock
        self.needs_correction = False
        """True if an entry that was read before the last step was dropped after it, so that `correct` is due."""
        offset_ms = clock.offset_ms
        self._state = stored or StoredExpiries(offset_ms, offset_ms, offset_ms, last_serial=0)
        if shutdown is not None:
            offset_min_ms = self._offset_at(shutdown.last_ms) - CLOCK_STEP_MS
            state = self._state = StoredExpiries(offset_min_ms, offset_ms, offset_ms)
            state.retained = _summary(shutdown.retained, shutdown.last_ms)
            state.own = _summary(shutdown.own, shutdown.last_ms)
            self._mark_changed()

    def on_queues_restored(self, last_serial: int) -> None:
        """Note the highest journal serial of the restored messages.

        If the clock was set back while no process ran, restoring them has already postponed their expiry by that step.
        """
        state, step_ms = self._state, self._clock.stored.step_ms
        if state.last_serial is None or last_serial < state.last_serial:
            state.last_serial = last_serial
            self._mark_changed()
        if is_step(-step_ms):
            state.offset_ms += step_ms
            self._mark_changed()

    @property
    def last_serial(self) -> int:
        """Queued messages up to this journal serial are from before the last reboot."""
        return self._state.last_serial or 0

    def on_queued_dropped(self, name: str, serial: int, overdue_ms: int) -> None:
        """Count an expired message of a session or a shared subscription."""
        if serial <= self.last_serial:
            self._on_dropped((CursorKind.CLIENT, name), self._state.offset_ms - overdue_ms)

    def on_entry_dropped(self, kind: CursorKind, name: str, entry: LogEntry) -> None:
        """Count a log entry that a cursor has found expired."""
        if entry.expired_ms and entry.position < self._clock.first:
            self._on_dropped((kind, name), self._offset_at(entry.expired_ms))
            entry.expired_ms = 0  # a bridge goes through its entries again after a reconnect

    def correct(self) -> Correction | None:
        """Return and forget what the clock now shows to have expired early; None if its time is implausible."""
        state, offset_ms, self.needs_correction = self._state, self._clock.offset_ms, False
        if offset_ms < state.offset_min_ms:
            return None
        ahead_ms = max(0, state.first_offset_ms - offset_ms)
        postponed_ms = max(0, state.offset_ms - offset_ms)
        state.offset_ms -= postponed_ms
        lost = {cursor: _take_above(counts, offset_ms) for cursor, counts in state.dropped.items()}
        self._mark_changed()
        now_ms, was_ahead = self._clock.now_ms(), is_step(ahead_ms)
        return Correction(
            ahead_ms,
            postponed_ms,
            {cursor: messages for cursor, messages in lost.items() if messages},
            _take_above(state.retained, now_ms) if was_ahead else 0,
            _take_above(state.own, now_ms) if was_ahead else 0,
        )

    def take(self) -> StoredExpiries | None:
        """Return the state if it has to be stored with this turn."""
        is_changed, self._is_changed = self._is_changed, False
        return self._state if is_changed else None

    def _mark_changed(self) -> None:
        self._is_changed = self._entries.is_changed = True

    def _offset_at(self, wall_ms: int) -> int:
        """Return the offset at which the clock would show this time now."""
        return self._clock.offset_ms + wall_ms - self._clock.now_ms()

    def _on_dropped(self, cursor: CursorKey, offset_ms: int) -> None:
        if offset_ms <= self._state.offset_min_ms:  # it is due even if the machine was never off
            return
        dropped, (kind, name) = self._state.dropped, cursor
        cursor = kind, name[:NAME_CHARACTERS_MAX]
        if cursor not in dropped and len(dropped) >= CURSORS_MAX:
            cursor = kind, _OTHERS
        self.needs_correction |= offset_ms > self._clock.offset_ms
        self._mark_changed()
        counts = dropped.setdefault(cursor, {})
        offset_ms -= offset_ms % self._state.rounding_ms
        counts[offset_ms] = counts.get(offset_ms, 0) + 1
        if counts[offset_ms] == 1:
            self._limit_counts()

    def _limit_counts(self) -> None:
        state = self._state
        while sum(map(len, state.dropped.values())) > COUNTS_MAX:
            state.rounding_ms *= 2
            for counts in state.dropped.values():
                _round_down(counts, state.rounding_ms)


def _summary(by_expiry: Counter[int], after_ms: int) -> Counts:
    """Return the counts after a time, rounded so that they are few."""
    counts, rounding_ms = {at: count for at, count in by_expiry.items() if at > after_ms}, 1
    while len(counts) > SUMMARY_COUNTS_MAX:
        rounding_ms *= 4
        _round_down(counts, rounding_ms)
    return counts


def _round_down(counts: Counts, rounding_ms: int) -> None:
    before = dict(counts)
    counts.clear()
    for time_ms, messages in before.items():
        rounded_ms = time_ms - time_ms % rounding_ms
        counts[rounded_ms] = counts.get(rounded_ms, 0) + messages


def _take_above(counts: Counts, time_ms: int) -> int:
    return sum([counts.pop(at_ms) for at_ms in list(counts) if at_ms > time_ms])
