"""Timestamps of log entries, which stay correct when the wall clock is stepped.

A Raspberry Pi boots with an old time, and learns the right time later. Entries are not rewritten then. Instead the log
stores an offset for the entries written since the machine booted, and applies it when they are read.

The log also stores the clock itself, as its distance from the time since boot. The next process continues with that
clock, and so notices a step that happened while no process ran. The stored expiry times of the sessions' queues follow
the same clock.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.runtime import wall_clock
from flockmq_broker.mesh.clocks.machine_time import is_step

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState

CLOCK: Final = "clock"
"""The name of the `StoredClock` among the log's values."""

Shift = tuple[int, int, int]
"""A time correction: first position, end position (exclusive), and the milliseconds to add to these entries."""

SHIFTS_MAX: Final = 64
"""Number of most recent corrections that are kept; there is usually one per boot. The value is an estimate."""
SUSPECT_MS: Final = 3_600_000
"""After the clock jumps forward by more than this, nothing is dropped for its age for this long, so that a wrong time
can be corrected. The value is an estimate."""
_SINCE_BOOT: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def _running_ms() -> int:
    return time.clock_gettime_ns(_SINCE_BOOT) // 1_000_000


def _system_offset_ms() -> int:
    return time.time_ns() // 1_000_000 - _running_ms()


class StoredClock(msgspec.Struct, array_like=True, frozen=True):
    """The wall clock by which the stored times were written."""

    boot: str
    """The kernel's id of the boot in which `offset_ms` is valid; empty if it is unknown."""
    offset_ms: int
    """The wall time minus the time since boot."""
    first: int
    """The position of the first entry whose time follows the steps of this clock."""

    @property
    def step_ms(self) -> int:
        """How far the system clock is ahead of this clock."""
        return _system_offset_ms() - self.offset_ms


def stored_clock(values: dict[str, bytes]) -> StoredClock | None:
    """Return the clock among the log's values. Releases up to 0.4.0 stored none."""
    try:
        return msgspec.msgpack.decode(values.get(CLOCK, b""), type=StoredClock)
    except ValueError:
        return None


def resumed_clock(stored: StoredClock | None, mesh: RestoredState) -> StoredClock | None:
    """Return the clock with which the log continues.

    None means that the log takes the system clock, as after most reboots. If the clock may have lagged before a reboot,
    nobody knows for how long the machine was off. The log's clock then continues from the mesh's last stamp, so that
    this time counts as a step.
    """
    run = mesh.clock_run
    if not mesh.restart.rebooted:
        return stored
    if stored is None or run is None or not run.since or mesh.restart.disproves_lag:
        return None
    offset_ms = stored.offset_ms + run.uptime_ms(mesh.clock_bound)
    return StoredClock("", min(offset_ms, _system_offset_ms()), stored.first)


class LogClock:
    """The wall clock of one log.

    Args:
        end: The position of the first entry that this process writes.
        shifts: The stored corrections.
        resumed: The clock to continue with; None for the system clock.
    """

    def __init__(self, end: int, shifts: list[Shift], resumed: StoredClock | None = None) -> None:
        self.shifts = shifts
        self.first = min(resumed.first, end) if resumed else end
        self.offset_ms = resumed.offset_ms if resumed else _system_offset_ms()
        """The wall time minus the time since boot."""
        self._boot = wall_clock.machine_boot()
        self._suspect_until_ms = 0

    @property
    def stored(self) -> StoredClock:
        """This clock, as it is stored for the next process."""
        return StoredClock(self._boot, self.offset_ms, self.first)

    def now_ms(self) -> int:
        """Return the wall time. A step of the system clock takes effect only when `follow` is called."""
        return _running_ms() + self.offset_ms

    @property
    def may_be_wrong(self) -> bool:
        """Whether the wall clock has recently jumped far forward, and so may be wrong."""
        return _running_ms() < self._suspect_until_ms

    def follow(self, end: int) -> int:
        """Apply any step of the system clock, also to the entries from `first` to `end`. Return the step in ms."""
        step_ms = _system_offset_ms() - self.offset_ms
        if not is_step(abs(step_ms)):
            return 0
        self.offset_ms += step_ms
        if step_ms > SUSPECT_MS:
            self._suspect_until_ms = _running_ms() + SUSPECT_MS
        if end > self.first:
            self.shifts = [*self.shifts, (self.first, end, step_ms)][-SHIFTS_MAX:]
        return step_ms

    def corrected(self, position: int, at_ms: int) -> int:
        """Return the corrected time of an entry, given its position and its stored time."""
        return at_ms + sum(by_ms for first, end, by_ms in self.shifts if first <= position < end)
