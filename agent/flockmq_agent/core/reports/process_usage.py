"""Reads CPU time, memory, battery and temperature for this process and its inference worker; 0 without /proc."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

_PAGE_MB: Final = os.sysconf("SC_PAGE_SIZE") / 1e6
_POWER: Final = Path("/sys/class/power_supply")
_SCHEDULER: Final = Path("/proc/thread-self/schedstat")
LOAD_NS_MIN: Final = 500_000_000
"""The least time over which a load is measured. Any loop is busy for a moment."""
_ZONE: Final = Path("/sys/class/thermal/thermal_zone0/temp")


class _MemoryFiles(NamedTuple):
    """Where one version of the kernel's control groups states its memory."""

    mount: str
    limits: tuple[str, ...]
    usage: str
    cache: tuple[str, ...]
    """The counters of cached files, which the kernel frees before it reaches the limit."""


_CONTROL_GROUPS: Final = {
    "": _MemoryFiles(
        "sys/fs/cgroup",
        ("memory.max", "memory.high"),
        "memory.current",
        ("active_file", "inactive_file"),
    ),
    "memory": _MemoryFiles(
        "sys/fs/cgroup/memory",
        ("memory.limit_in_bytes",),
        "memory.usage_in_bytes",
        ("total_active_file", "total_inactive_file"),
    ),
}
"""Versions 2 and 1, by their controllers in /proc/self/cgroup."""


def rss_mb(pid: int | None = None) -> float:
    """Return the resident memory of a process, by default this one, in megabytes."""
    try:
        return int(Path(f"/proc/{pid or 'self'}/statm").read_text().split()[1]) * _PAGE_MB
    except (OSError, ValueError, IndexError):
        return 0.0


def memory_free_mb(root: Path = Path("/")) -> float:
    """Return the memory that this process and its workers can still use, in megabytes.

    That is the machine's available memory, or less if a control group limits it, as systemd and Docker do.
    """
    try:
        lines = (root / "proc/meminfo").read_text().splitlines()
        available = next(int(line.split()[1]) * 1024 for line in lines if "MemAvailable" in line)
    except (OSError, ValueError, IndexError, StopIteration):
        return 0.0
    return max(0, min([available, *_room_in_control_groups(root)])) / 1e6


def _room_in_control_groups(root: Path) -> Iterator[int]:
    """Yield the bytes that each limit of this process's control group and its ancestors leaves."""
    try:
        memberships = [
            line.split(":", 2) for line in (root / "proc/self/cgroup").read_text().splitlines()
        ]
    except OSError:
        return
    for _, controllers, path in memberships:
        if (files := _CONTROL_GROUPS.get(controllers)) is None:
            continue
        group = Path(path.lstrip("/"))
        # A container may have its own group mounted at the top, so the deeper folders need not exist.
        for folder in (root / files.mount / ancestor for ancestor in (group, *group.parents)):
            for limit in files.limits:
                with suppress(OSError, ValueError):  # without a limit, the file says "max"
                    room = int((folder / limit).read_text()) - int(
                        (folder / files.usage).read_text()
                    )
                    counters = dict(
                        map(str.split, (folder / "memory.stat").read_text().splitlines())
                    )
                    yield room + sum(int(counters.get(key, 0)) for key in files.cache)


def battery_percent(folder: Path = _POWER) -> float | None:
    """Return the charge of the first battery that powers this machine; None if there is none."""
    for battery in sorted(folder.glob("*/capacity")):
        try:
            if not _is_peripheral(battery.parent):
                return min(100.0, max(0.0, float(battery.read_text())))
        except (OSError, ValueError):
            continue  # the battery was removed or reports no charge
    return None


def _is_peripheral(supply: Path) -> bool:
    """Return whether a battery belongs to a peripheral, such as a wireless keyboard or mouse."""
    scope = supply / "scope"
    return scope.exists() and scope.read_text().strip() == "Device"


def temperature_c(zone: Path = _ZONE) -> float | None:
    """Return the CPU temperature, or None if it is unavailable. Some drivers report -274 for unknown."""
    try:
        celsius = int(zone.read_text()) / 1000
    except (OSError, ValueError):
        return None
    return celsius if -100 <= celsius <= 200 else None


class LoopLoad(NamedTuple):
    """The fractions of the time in which a thread has run, and in which it has waited for a core."""

    running: float
    waiting: float


IDLE: Final = LoopLoad(0.0, 0.0)


class LoopMeter:
    """Measures the load of the calling thread. The process's CPU time would include cameras' threads."""

    def __init__(self, now_ns: int, path: Path = _SCHEDULER) -> None:
        self._path, self._load = path, IDLE
        self._before = now_ns, *self._counters_ns()

    def load(self, now_ns: int) -> LoopLoad:
        """Return the load since the last measurement, or that measurement if it is recent."""
        since_ns, ran_ns, waited_ns = self._before
        if (elapsed_ns := now_ns - since_ns) >= LOAD_NS_MIN:
            self._before = now = now_ns, *self._counters_ns()
            self._load = LoopLoad((now[1] - ran_ns) / elapsed_ns, (now[2] - waited_ns) / elapsed_ns)
        return self._load

    def _counters_ns(self) -> tuple[int, int]:
        try:
            ran, waited, *_ = self._path.read_text().split()
            return int(ran), int(waited)
        except (OSError, ValueError):
            return time.thread_time_ns(), 0


class CpuMeter:
    """Measures this process's CPU usage between two calls."""

    def __init__(self) -> None:
        self._before = (time.monotonic(), time.process_time())

    def percent(self) -> float:
        """Return the CPU usage since the last call, in percent of one core."""
        wall, used = self._before
        self._before = (time.monotonic(), time.process_time())
        elapsed = self._before[0] - wall
        return 100 * (self._before[1] - used) / elapsed if elapsed > 0 else 0.0
