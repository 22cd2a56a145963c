"""Measures the time since a state file was written, so that the ages in it stay right when the wall clock steps.

Within one boot of the machine, its uptime measures that time exactly. Across a reboot, only the wall clock can tell how
long the machine was off, and that clock may have been wrong before the reboot or after it. So beside its wall time, a
file records a lower bound: the wall time without the last power cut and without the clock steps since. If the next
start finds the clock between that bound and the file's wall time, the clock was ahead when the file was written, and
the time is counted from the bound; if the steps alone explain the difference, only they are taken back.
A file must be rewritten after a step, since its wall time is of the old clock.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from flockmq_broker.api.node import Uptime, is_large_step, may_have_rebooted
from flockmq_broker.api.runtime import machine_boot, uptime_ms


class SavedClock(msgspec.Struct, frozen=True):
    """The clocks at the moment of writing, beside the wall time. Files of releases up to 0.8.0 have none."""

    boot: str = ""
    """The kernel's id of the boot."""
    uptime_ms: int = 0
    ahead_ms: int = 0
    """How far the wall clock may have been ahead: the last power cut, and the steps since."""
    cut_ms: int = 0
    """The estimated length of that power cut. The file's ages that date from before this boot include it."""


class _Estimate(NamedTuple):
    """The estimated time between the writing of a file and the start of this process."""

    elapsed_ms: int
    """The time from the writing to the start. Negative if the clock was set back beyond all that is known."""
    refund_ms: int
    """By how much the file overstates the ages that date from before its boot, if it overestimated that power cut."""
    cut_ms: int
    earliest_ms: int
    """A lower bound of the true wall time at this start."""

    @property
    def added_ms(self) -> int:
        """What the estimate adds to the ages from before the file's boot."""
        return abs(self.elapsed_ms) - self.refund_ms


class Downtime:
    """The time since one file was written.

    Args:
        at_ms: The file's wall time; 0 if there is no file.
        saved: The file's other clocks.
        ran_until_ms: When the device is known to have run last, before the power cut. A file can be weeks older.
    """

    def __init__(self, at_ms: int, saved: SavedClock, ran_until_ms: int = 0) -> None:
        self._at_ms, self._saved, self._ran_until_ms = at_ms, saved, ran_until_ms
        self._boot, self._started_ms = machine_boot(), uptime_ms()
        self._is_same_boot = self._is_of_this_boot(saved)
        self._first: _Estimate | None = None
        self._settled: _Estimate | None = None

    def settle(self, now_ms: int) -> bool:
        """Fix the estimate of the downtime, or revise it after a clock step, and return whether it has changed.

        A revision never exceeds the first estimate. So a step back shortens the power cut, and a step forward can only
        undo that.
        """
        old, new = self._settled, self._estimate(now_ms)
        if old is None or self._first is None:
            self._first = self._settled = new
        elif new.elapsed_ms >= 0:
            new = min(self._first, new, key=lambda estimate: estimate.added_ms)
            if is_large_step(abs(new.added_ms - old.added_ms)):
                self._settled = new
        return self._settled is not old

    def elapsed_ms(self, now_ms: int) -> int:
        """Return the time since the writing, which can be too low only if the clock was wrong across a reboot."""
        estimate = self._settled or self._estimate(now_ms)
        return max(0, estimate.elapsed_ms) + self._running_ms()

    def age_ms(self, saved_age_ms: int, now_ms: int) -> int:
        """Return the present value of an age in the file. A clock that was set back makes no age lower."""
        estimate = self._settled or self._estimate(now_ms)
        has_cut = saved_age_ms > max(self._saved.uptime_ms, estimate.refund_ms)
        age_ms = saved_age_ms - estimate.refund_ms * has_cut
        return age_ms + abs(estimate.elapsed_ms) + self._running_ms()

    def to_save(self, now_ms: int) -> SavedClock:
        """Return the clocks for a file that is written now."""
        estimate = self._settled or self._estimate(now_ms)
        ahead_ms = now_ms - estimate.earliest_ms - self._running_ms()
        return SavedClock(self._boot, uptime_ms(), max(0, ahead_ms), estimate.cut_ms)

    def has_stepped(self, at_ms: int, saved: SavedClock, now_ms: int) -> bool:
        """Return whether a file was written in this boot, and the wall clock has stepped since."""
        step_ms = (now_ms - at_ms) - (uptime_ms() - saved.uptime_ms)
        return self._is_of_this_boot(saved) and is_large_step(abs(step_ms))

    def _is_of_this_boot(self, saved: SavedClock) -> bool:
        then = Uptime(saved.boot, saved.uptime_ms)
        return not may_have_rebooted(then, Uptime(self._boot, uptime_ms()))

    def _running_ms(self) -> int:
        return uptime_ms() - self._started_ms

    def _estimate(self, now_ms: int) -> _Estimate:
        saved, start_ms = self._saved, now_ms - self._running_ms()
        earliest_ms = self._at_ms - saved.ahead_ms
        if not self._at_ms:
            return _Estimate(0, 0, 0, start_ms)
        if self._is_same_boot:
            elapsed_ms = self._started_ms - saved.uptime_ms
            cut_ms = start_ms - earliest_ms - elapsed_ms
            cut_ms = (
                cut_ms if cut_ms >= 0 and is_large_step(saved.cut_ms - cut_ms) else saved.cut_ms
            )
            return _Estimate(elapsed_ms, saved.cut_ms - cut_ms, cut_ms, earliest_ms + elapsed_ms)
        at_ms, unstepped_ms = self._at_ms, earliest_ms + saved.cut_ms
        if unstepped_ms <= start_ms and is_large_step(at_ms - start_ms):
            at_ms = unstepped_ms
        if earliest_ms <= start_ms and is_large_step(at_ms - start_ms):
            return _Estimate(
                start_ms - earliest_ms, saved.cut_ms, start_ms - earliest_ms, earliest_ms
            )
        off_ms = self._ran_until_ms if at_ms < self._ran_until_ms <= start_ms else at_ms
        return _Estimate(start_ms - at_ms, 0, max(0, start_ms - off_ms), min(start_ms, off_ms))
