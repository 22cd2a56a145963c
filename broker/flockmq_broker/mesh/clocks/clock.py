"""Hybrid logical clock: an integer timestamp that orders a device's messages exactly, and all devices' roughly.

A stamp is `wall_ms << 16 | logical`. Together with the origin it is unique.

A device's current time is its wall clock, unless the wall clock *may lag*. It may lag if it shows a time that is known
to have passed, or if no real-time clock has kept it running during a reboot (`machine_time.py`), and it is not
synchronised yet. In that case the current time is no earlier than the last stamp of the previous boot, and no earlier
than the current time of any neighbour. A clock that does not lag never follows a neighbour, because the neighbour's
clock may be the wrong one. Stamps in messages never move a clock. So a fleet without a time server keeps a common time
across its boots, which can be days ahead of a board's wall clock. A device leaves that time when its wall clock is
synchronised, or is set while the device runs.

When a lagging clock learns the time, `set_wall_clock` and `adopt` return how far it was behind, so that the stamps
issued meanwhile can be corrected (`retained/restamp.py`). No forward step counts as time that has passed, not even one
that happened while the process was down: `resume` returns it, and `clock_steps.py` applies it to what expires.

Stamps only increase. After a small backward step of the wall clock they count on from the last stamp until the current
time has caught up. After a large step (`is_set_back`) the mesh starts a new incarnation, whose stamps restart from the
current time.

The stamps of large retained values end in `LARGE_MARK`, so that a device can recognise such a value from its stamp
alone (`retained/missing_values.py`). Any other stamp ends in this mark only by chance, which costs a few useless
requests. The stamps of wills have the bit `WILL_MARK` set, and are only just later than the value that the will
replaces: see `will_stamp`. Those of transient retained values have `TRANSIENT_MARK`
(`retained_map/compacted_tombstones.py`).

`now_ns` is monotonic; the driver reports the wall clock and whether it is synchronised.

Source: Kulkarni et al., Logical Physical Clocks (2014).
"""

from typing import Final, NamedTuple

from flockmq_broker.mesh.clocks.machine_time import Restart, is_step
from flockmq_broker.mesh.limits import (
    BOUND_SLACK_MS,
    CLOCK_ADOPTED_MAX,
    CLOCK_BACK_MS,
    CLOCK_BOUND_MS,
    CLOCK_MAX,
    CLOCK_SAVED_MS,
    CLOCK_SET_MS,
    CLOCK_STEP_MS,
    MS,
)

LOGICAL_BITS: Final = 16
LARGE_MARK: Final = (1 << LOGICAL_BITS) - 1
"""The logical part of the stamps of large retained values."""
WILL_MARK: Final = 1 << (LOGICAL_BITS - 1)
"""The bit in the logical part that marks the stamp of a will. No device issues 32,768 stamps in a millisecond."""
TRANSIENT_MARK: Final = 1 << (LOGICAL_BITS - 2) | 1
"""The two bits that mark the stamp of a transient value: a retained value that expires, and replaces nothing
longer-lived. The high one stays set for the rest of the millisecond, so the low one tells transient values from others.
Stored stamps of old releases have both by chance, if the clock was behind the last stamp: after 16,384 more stamps, or
if that stamp was marked. A deletion with such a stamp counts as an expiry."""


def wall_ms_of(clock: int) -> int:
    """Return the wall-clock part of a stamp, in milliseconds since 1970."""
    return clock >> LOGICAL_BITS


def will_stamp(before: int, number: int) -> int:
    """Return the stamp of will `number`, which replaces a value stamped `before`.

    The stamp is in the same millisecond as `before`. So anything that the client has published since, on any device,
    replaces the will, and devices that cannot reach each other compute the same stamp.
    """
    if before & WILL_MARK and before + (1 << LOGICAL_BITS) < CLOCK_MAX:
        before += 1 << LOGICAL_BITS
    return before >> LOGICAL_BITS << LOGICAL_BITS | WILL_MARK | number % (WILL_MARK - 1)


def is_will(stamp: int) -> bool:
    """Return whether a stamp belongs to a will."""
    return stamp & WILL_MARK != 0 and stamp & LARGE_MARK != LARGE_MARK


def is_transient(stamp: int) -> bool:
    """Return whether a stamp marks its retained value as one that expires and replaces nothing longer-lived."""
    return stamp & (WILL_MARK | TRANSIENT_MARK) == TRANSIENT_MARK


class ClockOffset(NamedTuple):
    """The persisted offset between the monotonic clock and the hybrid clock, valid since power-on."""

    offset_ms: int
    """Current time minus monotonic time."""
    since: int
    """The first stamp that may be too early; 0 if the clock does not lag."""

    def uptime_ms(self, stamp: int) -> int:
        """Return the monotonic time at which a stamp was issued."""
        return wall_ms_of(stamp) - self.offset_ms


class HybridClock:
    """Issues a device's stamps.

    Args:
        bound: The stored clock bound: roughly the last stamp before this boot. 0 on the first boot.
        stored_offset: The offset that was stored before this boot.
        earliest_ms: A time that is known to have passed, in ms since 1970.
    """

    __slots__ = (
        "_earliest_ms",
        "_last",
        "_next_ms_ns",
        "_offset_min_ms",
        "_offset_ms",
        "_present",
        "_stored_offset",
        "_stored_synchronised",
        "_wall_offset_ms",
        "bound",
        "is_synchronised",
        "lagged_before",
        "may_lag",
        "since",
    )

    def __init__(
        self, bound: int = 0, stored_offset: ClockOffset | None = None, earliest_ms: int = 0
    ) -> None:
        self._earliest_ms = earliest_ms
        self._last = bound
        self._offset_ms = self._wall_offset_ms = 0
        """Offsets of the current time and of the wall clock from monotonic time."""
        self._offset_min_ms: int | None = None
        """The lowest offset of the current time from monotonic time, while the wall clock may lag."""
        self._next_ms_ns = 0
        """The end of the last stamp's millisecond. Until then only the logical part increases."""
        self._present = 0
        """The current time, as a stamp, when the clock was last set."""
        self._stored_offset = stored_offset
        self._stored_synchronised: ClockOffset | None = None
        self.bound = bound
        self.is_synchronised = False
        """Whether the wall clock is synchronised, and shows no time that is known to have passed."""
        self.may_lag = False
        self.lagged_before = False
        """Whether the clock may already have lagged before the last reboot, so that older stamps may be too early."""
        self.since = 0
        """The first stamp issued while the clock may lag. This stamp and later ones may be too early."""

    def set_wall_clock(
        self, wall_ms: int, now_ns: int, *, synchronised: bool, slept_ms: int = 0
    ) -> int:
        """Set the wall clock at `now_ns`. Returns by how many ms this clock turns out to have been behind.

        Args:
            wall_ms: Milliseconds since 1970.
            now_ns: Monotonic time.
            synchronised: Whether the wall clock is synchronised, as by NTP.
            slept_ms: How long the machine was suspended since the last call, while monotonic time did not advance.
        """
        offset_ms = min(max(wall_ms, 0), wall_ms_of(CLOCK_ADOPTED_MAX)) - now_ns // MS
        self._offset_ms += slept_ms
        was_set = is_step(abs(offset_ms - self._wall_offset_ms - slept_ms))
        self._wall_offset_ms = offset_ms
        lagged = self.may_lag
        if wall_ms >= (self._earliest_ms if synchronised else max(self._earliest_ms, CLOCK_SET_MS)):
            if synchronised or was_set:
                self.may_lag, self._offset_min_ms = False, None
        # The wall clock is wrong, even if the system reports it as synchronised.
        elif not lagged:
            self.may_lag, self.since = True, self.read(now_ns)
            self._offset_min_ms = self._offset_ms
        self.is_synchronised = synchronised and not self.may_lag
        if self._offset_min_ms is not None:
            offset_ms = max(offset_ms, self._offset_min_ms)
        behind_ms = self._set_offset(offset_ms, now_ns)
        return behind_ms if lagged else 0

    def resume(self, now_ns: int, restart: Restart) -> int:
        """Resume the clock after a start, and return by how many ms it has stepped forward since the last stamp.

        Call `set_wall_clock` first. The time for which the machine was off counts as a step only if the clock may have
        lagged before, since the time is then unknown. A suspension is not a step.
        """
        if self._stored_offset and restart.disproves_lag:
            self._stored_offset = self._stored_offset._replace(since=0)
        now_ms, bound_ms = now_ns // MS, wall_ms_of(self.bound)
        stored, wall_offset_ms = self._stored_offset, self._wall_offset_ms
        is_old, since = self.may_lag, 0
        uptime_ms = stored.uptime_ms(self.bound) if stored else 0
        is_same_boot = restart.continues_uptime(uptime_ms, now_ms)
        if stored and is_same_boot:
            # Only the process was restarted, not the machine. Any lag is detected when the clock is next set.
            known_offset_ms, since = stored.offset_ms, stored.since
            self.may_lag = is_old or since > 0
        else:
            known_offset_ms = max(bound_ms + BOUND_SLACK_MS - now_ms, wall_offset_ms)
            self.may_lag = is_old or (bound_ms > 0 and not restart.clock_has_run)
        if is_old or (self.may_lag and self._resumes_own_time(known_offset_ms - wall_offset_ms)):
            self._offset_ms = self._offset_min_ms = known_offset_ms
        self._present = self.read(now_ns)
        self.since = since or self._present
        if self.is_set_back(now_ns):
            self.restart_stamps()
        elif 0 < self._last >= self._present:
            # Stamps just above the bound may already have been issued.
            self._last += BOUND_SLACK_MS << LOGICAL_BITS
        if stored and is_same_boot and not restart.rebooted:
            step_ms = self._offset_ms - stored.offset_ms - restart.slept_ms
        else:
            self.lagged_before = stored is not None and stored.since > 0
            step_ms = self._offset_ms - bound_ms if self.lagged_before else 0
        return step_ms if is_step(step_ms) else 0

    def _resumes_own_time(self, ahead_ms: int) -> bool:
        """Return whether a clock that may lag continues from its stored time, which is `ahead_ms` past the wall clock.

        A clock that lagged before may have followed a neighbour, so its distance from the wall clock proves nothing.
        Any other stored time came from the wall clock, and a large distance means that this has been corrected.
        """
        stored = self._stored_offset
        return (stored is not None and stored.since > 0) or ahead_ms <= CLOCK_SAVED_MS

    @property
    def ahead_of_system_ms(self) -> int:
        """By how much the current time is later than the wall clock."""
        return self._offset_ms - self._wall_offset_ms

    def is_set_back(self, now_ns: int) -> bool:
        """Return whether the last stamp is so far ahead that the current time would take too long to catch up."""
        return self.ahead_ms(self._last, now_ns) > CLOCK_BACK_MS

    def restart_stamps(self) -> None:
        """Restart the stamps from the current time, for a new incarnation."""
        self._last = self.bound = self._next_ms_ns = 0

    def adopt(self, present: int, now_ns: int) -> int:
        """Adopt a neighbour's current time if it is later and this clock may lag.

        Returns by how many ms this clock turns out to have been behind.
        """
        ahead_ms = self.ahead_ms(present, now_ns)
        if not self.may_lag or ahead_ms <= 0 or present >= CLOCK_ADOPTED_MAX:
            return 0
        self._offset_min_ms = self._offset_ms + ahead_ms
        return self._set_offset(self._offset_min_ms, now_ns)

    @property
    def last(self) -> int:
        """Return the newest stamp issued."""
        return self._last

    def tick(self, now_ns: int) -> int:
        """Return a new stamp, greater than all earlier ones."""
        if now_ns < self._next_ms_ns:
            self._last += 1
            return self._last
        now_ms = now_ns // MS
        self._next_ms_ns = (now_ms + 1) * MS
        physical = (now_ms + self._offset_ms) << LOGICAL_BITS
        self._last = physical if physical > self._last else self._last + 1
        return self._last

    def tick_after(self, stamp: int, now_ns: int) -> int:
        """Return a new stamp greater than `stamp`, for a value that replaces the value with that stamp.

        A stamp far in the future does not move this clock: later stamps continue from the current time.
        """
        clock = self.tick(now_ns)
        if clock > stamp or stamp + 1 >= CLOCK_MAX:
            return clock
        if self.ahead_ms(stamp, now_ns) <= CLOCK_STEP_MS:
            self._last = stamp + 1
        return stamp + 1

    def mark_large(self, stamp: int) -> int:
        """Add `LARGE_MARK` to a stamp that was just issued. The result is up to a millisecond later."""
        return self._reissue(stamp, stamp | LARGE_MARK)

    def mark_transient(self, stamp: int) -> int:
        """Add `TRANSIENT_MARK` to a stamp that was just issued, unless the stamp has the higher bit `WILL_MARK`."""
        return stamp if stamp & WILL_MARK else self._reissue(stamp, stamp | TRANSIENT_MARK)

    def mark_lasting(self, stamp: int) -> int:
        """Make sure that a stamp that was just issued lacks `TRANSIENT_MARK`."""
        return self._reissue(stamp, stamp + 1) if is_transient(stamp) else stamp

    def _reissue(self, stamp: int, marked: int) -> int:
        if stamp == self._last:
            self._last = marked
        return marked

    def read(self, now_ns: int) -> int:
        """Return the current time as a stamp, without advancing the clock."""
        return (now_ns // MS + self._offset_ms) << LOGICAL_BITS

    def ahead_ms(self, stamp: int, now_ns: int) -> int:
        """Return by how many milliseconds `stamp` is in the future; negative if it is past."""
        return wall_ms_of(stamp) - (now_ns // MS + self._offset_ms)

    def bound_to_store(self, *, with_others: bool) -> int | None:
        """Return the clock bound to store, or None. After a restart, no stamp up to the bound is issued again.

        To reduce disk writes, the bound is stored together with other changes (`with_others`), and otherwise at most
        every CLOCK_BOUND_MS. Best-effort messages may have later stamps; a neighbour's hello then sets the clock.
        """
        if not with_others and self._last - self.bound < CLOCK_BOUND_MS << LOGICAL_BITS:
            return None
        latest = max(self._last, self._present)
        if latest <= self.bound:
            return None
        self.bound = latest
        return latest

    def offset_to_store(self) -> ClockOffset | None:
        """Return the offset to store, or None if the stored one is still right."""
        since, stored = self.since * self.may_lag, self._stored_offset
        if (
            stored is not None
            and stored.since == since
            and not is_step(abs(stored.offset_ms - self._offset_ms))
        ):
            return None
        self._stored_offset = ClockOffset(self._offset_ms, since)
        return self._stored_offset

    def synchronised_offset_to_store(self) -> int | None:
        """Return the stored clock offset in ms, once, when the clock is found to be synchronised; otherwise None."""
        stored = self._stored_offset
        if not self.is_synchronised or stored is None or stored is self._stored_synchronised:
            return None
        self._stored_synchronised = stored
        return stored.offset_ms

    def _set_offset(self, offset_ms: int, now_ns: int) -> int:
        behind_ms = offset_ms - self._offset_ms
        self._offset_ms, self._next_ms_ns = offset_ms, 0
        self._present = self.read(now_ns)
        return behind_ms if is_step(behind_ms) else 0
