"""Orders an operation that has waited against the writes that its device has received meanwhile.

Such an operation undoes only what was written before it was accepted. A write is known to be earlier if the device had
already seen it then, whatever the clocks say, or if its stamp is no later than the acceptance. All other writes stay.

An operation that has waited in its agent, or in a socket, counts as accepted when it was made (`batches.py`).

The clock of a booting board lags until its first link. So the time of the acceptance is the fleet's time when the
operation is applied, less the wait, which the machine's uptime measures. After a reboot the wait is unknown. The
clock's reading at the acceptance is used instead, which errs towards keeping data.

The others may be the ones that lag, as when this device alone has reached a time server. Their writes during the wait
then have early stamps. So the wait is also placed on each lagging clock that a neighbour has recently used, and
the writes with stamps in that span stay. If this device's clock has stood still during a reboot, the span has no known
beginning, so all missed writes up to its end stay. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.world.crdt.resets import Mark  # noqa: TC001 - msgspec reads the annotation
from flockmq_broker.api.node import (
    CLOCK_STEP_MS,
    LOGICAL_BITS,
    Uptime,
    is_backdated,
    is_step,
    may_have_rebooted,
    wall_ms_of,
)

if TYPE_CHECKING:
    from flockmq_broker.api.node import RetainedEntry

BRIEF_WAIT_MS: Final = 20_000
"""The longest wait whose additions a counter's `set` may remove. It allows for two waits and a restart between them."""
_ROUNDING: Final = 2 << LOGICAL_BITS
"""The error of a measured clock step, as a difference of stamps: two clocks are read in whole milliseconds."""


class SeenWrites(msgspec.Struct, frozen=True, array_like=True):
    """What a device had seen of an operation's target when it accepted the operation."""

    versions: dict[str, int] = {}
    """By writer: the newest stamp of its records, the number of its addition to a set, or the clock of its `set`."""
    additions: tuple[Mark, ...] = ()
    """The other devices' additions to a counter."""
    is_late: bool = False
    """Whether the operation has arrived late. Only its own queue's writes are then known to precede it."""

    def includes(self, writer: str, version: int) -> bool:
        """Return whether the device had seen this write."""
        return version <= self.versions.get(writer, -1)


class ClockReading(msgspec.Struct, frozen=True, array_like=True):
    """A device's clocks at one moment."""

    fleet_ms: int
    """The fleet's time as far as the device knew it, in milliseconds since 1970."""
    boot: str = ""
    """The id of the machine's boot."""
    uptime_ms: int = 0


@dataclass(slots=True)
class Acceptance:
    """When a waiting operation was accepted, and what its device had seen by then."""

    at_ms: int
    """The time of the acceptance, on the fleet's present clock."""
    seen: SeenWrites
    step_ms: int
    """How far the device's clock has stepped since."""
    is_recent: bool
    """Whether the wait is known to have lasted at most BRIEF_WAIT_MS, and to have begun on this device."""
    lagging_waits_ms: tuple[range, ...]
    """The span of the wait on each neighbour's clock that was behind."""
    is_in_doubt: bool
    """Whether the operation may have left an earlier write in place. Writers set this, and the status reports it."""

    @classmethod
    def of(
        cls,
        then: ClockReading,
        now: ClockReading,
        seen: SeenWrites,
        lags_ms: set[int],
        *,
        clock_may_lag: bool,
    ) -> Acceptance:
        """Date an operation from the clocks at its acceptance and at present, and the lags of the neighbours."""
        elapsed_ms, waited_ms = now.fleet_ms - then.fleet_ms, now.uptime_ms - then.uptime_ms
        has_rebooted = may_have_rebooted(
            Uptime(then.boot, then.uptime_ms), Uptime(now.boot, now.uptime_ms)
        )
        if has_rebooted:
            # A clock may resume a little before the acceptance. With a date in this boot, the operation's records
            # would later be redated by all the time without power.
            waited_ms = max(elapsed_ms, now.uptime_ms if then.boot and clock_may_lag else 0)
        # The mesh corrects no stamps after a smaller step either, so the device's own writes keep their order.
        step_ms = elapsed_ms - waited_ms if is_step(abs(elapsed_ms - waited_ms)) else 0
        at_ms = then.fleet_ms + step_ms
        is_measured = not (has_rebooted and clock_may_lag)
        is_recent = is_measured and waited_ms <= BRIEF_WAIT_MS and not seen.is_late
        waits_ms = tuple(
            range(at_ms - lag_ms if is_measured else 0, now.fleet_ms - lag_ms + CLOCK_STEP_MS)
            for lag_ms in lags_ms
        )
        return cls(at_ms, seen, step_ms, is_recent, waits_ms, is_in_doubt=has_rebooted)

    def follows(self, stamp: int) -> bool:
        """Return whether the operation was accepted after the write with this stamp."""
        written_ms = wall_ms_of(stamp)
        return written_ms <= self.at_ms and not any(
            written_ms in wait for wait in self.lagging_waits_ms
        )

    def may_replace(self, entry: RetainedEntry | None, device: str) -> bool:
        """Return whether the last write or removal of a retained value precedes this operation of `device`."""
        if entry is None or self.seen.includes(entry.origin, entry.clock):
            return True
        if entry.origin != device:
            return self.follows(entry.clock)
        if is_backdated(entry.clock):  # an operation further ahead in the queue has written it
            return True
        # A client may retain a record directly, in the millisecond of the operation, so the time alone cannot decide.
        before_step = entry.clock - (self.step_ms << LOGICAL_BITS) - _ROUNDING
        was_restamped = self.step_ms > 0 and self.seen.includes(device, before_step)
        return was_restamped or self.follows(entry.clock + _ROUNDING)
