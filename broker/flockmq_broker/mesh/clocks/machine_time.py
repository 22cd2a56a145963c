"""Decides whether the machine has rebooted, whether its clock ran meanwhile, and what counts as a step of that clock.

The mesh, the delivery log, state files and waiting operations each store their own times, and all ask this module what
has happened since. It does no I/O: `base/runtime/wall_clock.py` reads the clocks.

A later time after a reboot does not prove that the clock ran. A board without a real-time clock saves its time until
it is switched off, which can be long after flockmq has ended. The clock's device proves nothing either, since a Pi 5
has one without a battery. But that one restarts in 1970, while the system continues from its saved time. So a clock
has run only if the real-time clock shows the same time as the system.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import CLOCK_SET_MS, CLOCK_STEP_MS

LARGE_STEP_MS: Final = 1_000
"""The least step of the clock for which a device revises stored ages and repeats its obstacles. An estimate."""
HARDWARE_ERROR_MS: Final = 30_000
"""How far the system's clock may be from the real-time clock that has set it. Two crystals drift apart by a few seconds
a day. An estimate."""


def is_step(change_ms: int) -> bool:
    """Return whether a clock has stepped forward against the uptime. Pass the absolute change for either direction."""
    return change_ms > CLOCK_STEP_MS


def predates_boot(written_ms: int) -> bool:
    """Return whether a write with this monotonic date is from an earlier boot. No device runs so soon after a boot."""
    return not is_step(written_ms)


def is_large_step(change_ms: int) -> bool:
    """Return whether a forward step also exceeds LARGE_STEP_MS."""
    return change_ms > LARGE_STEP_MS


class Uptime(NamedTuple):
    """A moment within one boot of the machine."""

    boot: str
    """The kernel's id of the boot; empty if it is unknown."""
    ms: int


def may_have_rebooted(then: Uptime, now: Uptime) -> bool:
    """Return False only if two moments are known to lie in the same boot."""
    return not then.boot or then.boot != now.boot or now.ms < then.ms


class MachineTime(NamedTuple):
    """What the machine's clocks show at a start."""

    uptime: Uptime
    suspended_ms: int
    wall_ms: int
    is_synchronised: bool
    hardware_ms: int | None
    """The time of the real-time clock; None if there is none."""


class LastRun(NamedTuple):
    """What the previous process has stored of its clocks."""

    uptime: Uptime
    wall_ms: int
    """The uptime and the date of its last stamp."""
    suspended_ms: int


class Restart(NamedTuple):
    """What the machine has done between the previous process and this one."""

    rebooted: bool = False
    """Whether the machine counts as rebooted, as it also does if a boot id is unknown."""
    has_new_boot: bool = False
    """Whether the kernel's boot id differs from a stored one."""
    slept_ms: int = 0
    """How long the machine was suspended."""
    clock_has_run: bool = False
    """Whether a real-time clock has kept the time while the machine was off."""
    disproves_lag: bool = False
    """Whether that clock ran on from a plausible time, and so did not lag before the reboot either."""

    def continues_uptime(self, then_ms: int, now_ms: int) -> bool:
        """Return whether a stored offset from the uptime still holds. Without boot ids, only the uptime can tell."""
        return not self.has_new_boot and not is_step(then_ms - now_ms)


def restart_between(last: LastRun, now: MachineTime) -> Restart:
    """Return what the machine has done since the previous process."""
    # The last uptime is derived from a stamp, which may be slightly ahead.
    then = Uptime(last.uptime.boot, last.uptime.ms - CLOCK_STEP_MS)
    if not may_have_rebooted(then, now.uptime):
        return Restart(slept_ms=max(0, now.suspended_ms - last.suspended_ms))
    clock_has_run = (
        now.hardware_ms is not None
        and abs(now.hardware_ms - now.wall_ms) <= HARDWARE_ERROR_MS
        and now.wall_ms - now.uptime.ms > last.wall_ms
        # Linux copies a synchronised time to the real-time clock, with or without a battery.
        and not now.is_synchronised
    )
    return Restart(
        rebooted=True,
        has_new_boot=then.boot not in ("", now.uptime.boot),
        clock_has_run=clock_has_run,
        disproves_lag=clock_has_run and last.wall_ms >= CLOCK_SET_MS,
    )
