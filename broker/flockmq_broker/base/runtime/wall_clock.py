"""Reads the wall clock, and whether the system keeps it synchronised.

A device whose clock may lag also follows the latest clock among its neighbours (`mesh/clocks/clock.py`), until
its own is synchronised. The kernel is asked (`adjtimex`), since NTP daemons report to it. If it cannot be asked, the
clock counts as not synchronised, which is the safe answer.
"""

from __future__ import annotations

import asyncio
import ctypes
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from flockmq_broker.base.runtime.libc import libc
from flockmq_broker.mesh.clocks.machine_time import MachineTime, Uptime
from flockmq_broker.mesh.limits import CLOCK_SET_MS

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.state_machine import Mesh

_READ_INTERVAL_S = 1.0
"""How often the wall clock is read; for hybrid clocks only milliseconds matter."""

_SINCE_BOOT = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_REAL_TIME_CLOCK = Path("/sys/class/rtc/rtc0/since_epoch")
_TIMEX_BYTES = 256
"""struct timex is 208 bytes on 64-bit Linux. An all-zero struct makes the call read-only."""
_TIME_ERROR = 5
"""adjtimex(2): the clock is not synchronised."""


def wall_ms() -> int:
    """Return milliseconds since 1970 by this device's clock."""
    return time.time_ns() // 1_000_000


def is_synchronised() -> bool:
    """Return whether the kernel reports a synchronised clock that shows a plausible time."""
    if wall_ms() < CLOCK_SET_MS:
        return False
    try:
        state: int = libc().adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    except (OSError, AttributeError):
        return False
    return 0 <= state < _TIME_ERROR


def machine_boot() -> str:
    """Return the id that the kernel has given this boot of the machine; empty if it is unknown."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def uptime_ms() -> int:
    """Return the time since the machine booted, including the time for which it was suspended."""
    return time.clock_gettime_ns(_SINCE_BOOT) // 1_000_000


def suspended_ms() -> int:
    """Return how long the machine was suspended since it booted."""
    return (time.clock_gettime_ns(_SINCE_BOOT) - time.monotonic_ns()) // 1_000_000


def hardware_ms() -> int | None:
    """Return the time of the real-time clock from which Linux sets the system's clock; None if it has no valid time."""
    if sys.platform != "linux":  # other systems run on laptops, whose clock is the real-time clock
        return wall_ms()
    try:
        return int(_REAL_TIME_CLOCK.read_text()) * 1000
    except (OSError, ValueError):
        return None


def machine_time() -> MachineTime:
    """Read all clocks of the machine."""
    uptime = Uptime(machine_boot(), uptime_ms())
    return MachineTime(uptime, suspended_ms(), wall_ms(), is_synchronised(), hardware_ms())


def set_wall_clock(mesh: Mesh, slept_ms: int = 0) -> None:
    """Pass the wall clock to a mesh, and how long the machine was suspended since the last call."""
    mesh.set_wall_clock(
        wall_ms(), time.monotonic_ns(), synchronised=is_synchronised(), slept_ms=slept_ms
    )


async def keep_wall_clock(mesh: Mesh, on_read: Callable[[], None]) -> None:
    """Pass the wall clock to a mesh regularly, until cancelled. `on_read` is called each time."""
    before_ms = suspended_ms()
    while True:
        await asyncio.sleep(mesh.seconds.pause_s(_READ_INTERVAL_S, time.monotonic_ns()))
        total_ms = suspended_ms()
        set_wall_clock(mesh, max(0, total_ms - before_ms))
        before_ms = total_ms
        on_read()
