"""Finds the messages that have expired early, because the machine booted with a clock that was ahead.

The time for which a machine was off is known only from its wall clock. If that clock is ahead, messages from before the
reboot seem older than they are. The error shows only when the clock is set back.

So each such message that is dropped as expired is counted, under the clock offset (wall time minus time since boot)
that it needed in order to expire. If the clock is later set to a lower offset, the message is reported as lost. The
counts are stored until the next reboot, since the clock may be set while no process runs.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_broker.mesh.clock import wall_ms_of
from flockmq_broker.mesh.limits import CLOCK_STEP_MS
from flockmq_broker.mesh.wire.bundle import InvalidBundleError, decode_header
from flockmq_broker.mesh.wire.counting import counted_messages
from flockmq_broker.storage.delivery_log.losses import ReaderKind

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.storage.delivery_log.entries import LogEntries
    from flockmq_broker.storage.delivery_log.entry import LogEntry

__all__ = ["EARLY_EXPIRY", "Correction", "EarlyExpiry", "Shutdown", "StoredExpiries", "shutdown_of"]

EARLY_EXPIRY: Final = "early expiry"
"""The name of the `StoredExpiries` among the log's values."""
READERS_MAX: Final = 128
"""Readers that are counted by name. Further ones are counted together; `flockmq status` lists only 20 losses."""
NAME_CHARACTERS_MAX: Final = 200
"""Longer names are cut. MQTT allows client ids of 65,535 bytes."""
COUNTS_MAX: Final = 2_048
"""Counts that are kept, which take 20 KB in each commit that changes them. Beyond this limit, offsets are rounded down
more coarsely, so that messages which were almost due are not reported."""
_OTHERS: Final = "(others)"

Reader = tuple[ReaderKind, str]
Counts = dict[int, int]
"""Numbers of messages, by the clock offset below which they have expired early."""


class Shutdown(NamedTuple):
    """What the mesh had stored before a reboot. All times are wall times."""

    last_ms: int
    retained: Counter[int]
    own: Counter[int]
    """The numbers of retained values, and of own messages that are kept for neighbours, by expiry time."""


def shutdown_of(mesh: RestoredState) -> Shutdown | None:
    """Return the stored times of the mesh; None unless the machine has rebooted since they were stored."""
    if not mesh.rebooted or not mesh.clock_bound:
        return None
    own: Counter[int] = Counter()
    for bundle in {(each.lane, each.position): each for each in mesh.own}.values():
        try:
            header = decode_header(bundle.head)
        except InvalidBundleError:  # the mesh reports it
            continue
        if header.lifetime_ms:
            own[wall_ms_of(header.clock) + header.lifetime_ms] += counted_messages(header)
    retained = Counter(map(wall_ms_of, mesh.retained_expiries.values()))
    return Shutdown(wall_ms_of(mesh.clock_bound), retained, own)


class StoredExpiries(msgspec.Struct, array_like=True):
    """The stored state of `EarlyExpiry`."""

    offset_min_ms: int
    """The offset at which no time has passed during the reboot. A lower one shows that the clock was ahead before the
    reboot, too, or that it is wrong now."""
    offset_ms: int
    """The offset on which the expiry times in the sessions' queues are based."""
    last_serial: int | None = None
    """None until the queues are restored."""
    rounding_ms: int = CLOCK_STEP_MS
    dropped: dict[Reader, Counts] = {}
    retained: Counts = {}
    own: Counts = {}


class Correction(NamedTuple):
    """What a step of the clock means for the messages from before the last reboot."""

    ahead_ms: int
    """How much longer the queued messages from before the reboot have to live."""
    lost: dict[Reader, int]
    retained: int
    own: int
    """How many retained values, and messages that are kept for neighbours, have expired early or will."""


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
        self.has_losses = False
        """Whether `correct` is due without a step: an entry that was read before the last step was dropped after it."""
        self._state = stored or StoredExpiries(clock.offset_ms, clock.offset_ms, last_serial=0)
        if shutdown is not None:
            offset_min_ms = self._offset_at(shutdown.last_ms) - CLOCK_STEP_MS
            state = self._state = StoredExpiries(offset_min_ms, clock.offset_ms)
            for counts, held in ((state.retained, shutdown.retained), (state.own, shutdown.own)):
                for expires_ms, messages in held.items():
                    if expires_ms > shutdown.last_ms:
                        offset_ms = min(self._offset_at(expires_ms), clock.offset_ms)
                        self._count(counts, offset_ms, messages)

    def on_queues_restored(self, last_serial: int) -> None:
        """Note the highest journal serial of the restored messages. Their expiry times now follow the system clock."""
        state, offset_ms = self._state, self._clock.offset_ms + self._clock.stored.step_ms
        if state.last_serial is None or last_serial < state.last_serial:
            state.last_serial = last_serial
            self._mark_changed()
        if offset_ms < state.offset_ms - CLOCK_STEP_MS:
            state.offset_ms = offset_ms
            self._mark_changed()

    @property
    def last_serial(self) -> int:
        """Queued messages up to this journal serial are from before the last reboot."""
        return self._state.last_serial or 0

    def on_queued_dropped(self, name: str, serial: int, overdue_ms: int) -> None:
        """Count an expired message of a session or a shared subscription."""
        if serial <= self.last_serial:
            self._on_dropped((ReaderKind.CLIENT, name), self._state.offset_ms - overdue_ms)

    def on_entry_dropped(self, kind: ReaderKind, name: str, entry: LogEntry) -> None:
        """Count a log entry that a reader has found expired."""
        if entry.expired_ms and entry.position < self._clock.first:
            self._on_dropped((kind, name), self._offset_at(entry.expired_ms))

    def correct(self) -> Correction | None:
        """Return and forget what the clock now shows to have expired early; None if its time is implausible."""
        state, offset_ms, self.has_losses = self._state, self._clock.offset_ms, False
        if offset_ms < state.offset_min_ms:
            return None
        ahead_ms = max(0, state.offset_ms - offset_ms)
        state.offset_ms -= ahead_ms
        lost = {reader: _take_above(counts, offset_ms) for reader, counts in state.dropped.items()}
        self._mark_changed()
        return Correction(
            ahead_ms,
            {reader: messages for reader, messages in lost.items() if messages},
            _take_above(state.retained, offset_ms),
            _take_above(state.own, offset_ms),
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

    def _on_dropped(self, reader: Reader, offset_ms: int) -> None:
        if offset_ms <= self._state.offset_min_ms:  # it is due even if the machine was never off
            return
        dropped, (kind, name) = self._state.dropped, reader
        reader = kind, name[:NAME_CHARACTERS_MAX]
        if reader not in dropped and len(dropped) >= READERS_MAX:
            reader = kind, _OTHERS
        self._count(dropped.setdefault(reader, {}), offset_ms, 1)
        self.has_losses |= offset_ms > self._clock.offset_ms

    def _count(self, counts: Counts, offset_ms: int, messages: int) -> None:
        self._mark_changed()
        state = self._state
        offset_ms -= offset_ms % state.rounding_ms
        is_new = offset_ms not in counts
        counts[offset_ms] = counts.get(offset_ms, 0) + messages
        tables = [state.retained, state.own, *state.dropped.values()] if is_new else []
        while sum(map(len, tables)) > COUNTS_MAX:
            state.rounding_ms *= 2
            for table in tables:
                _round_down(table, state.rounding_ms)


def _round_down(counts: Counts, rounding_ms: int) -> None:
    before = dict(counts)
    counts.clear()
    for offset_ms, messages in before.items():
        rounded_ms = offset_ms - offset_ms % rounding_ms
        counts[rounded_ms] = counts.get(rounded_ms, 0) + messages


def _take_above(counts: Counts, offset_ms: int) -> int:
    return sum([counts.pop(each) for each in list(counts) if each > offset_ms])
