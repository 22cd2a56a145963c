"""Reads the memory and CPU time of a process and its descendants from /proc.

Memory is the proportional set size: a page shared by n processes counts as 1/n in each. So pages that workers share
with their fork server are not counted several times. Python's files, which all devices share, are only partly counted;
a device that is alone on its machine needs a few megabytes more. CPU time includes reaped descendants. Processes that
have exited are left out.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Final

PROC: Final = Path("/proc")
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
# Fields of /proc/PID/stat, counted after the name in brackets; see proc(5).
STATE, PPID, UTIME, STIME, CUTIME, CSTIME, STARTTIME = 0, 1, 11, 12, 13, 14, 19


def family(pids: set[int]) -> dict[int, set[int]]:
    """Return each process with all its living descendants."""
    parents: dict[int, int] = {}
    for entry in PROC.iterdir():
        if entry.name.isdecimal():
            fields = _stat(int(entry.name))
            if fields is not None and fields[STATE] != "Z":
                parents[int(entry.name)] = int(fields[PPID])
    families: dict[int, set[int]] = {pid: {pid} for pid in pids}
    for pid in parents:
        ancestor: int | None = pid
        while ancestor is not None and ancestor not in families:
            ancestor = parents.get(ancestor)
        if ancestor is not None:
            families[ancestor].add(pid)
    return families


def rss_mb(pids: set[int]) -> float | None:
    """Return the proportional set size in MiB; None if none of the processes is alive."""
    sizes = [size for size in map(_pss_kib, pids) if size is not None]
    return sum(sizes) / 1024 if sizes else None


def cpu_s(pids: set[int]) -> float | None:
    """Return the total CPU time of the processes in seconds; None if none of them is alive."""
    times = [
        sum(int(fields[field]) for field in (UTIME, STIME, CUTIME, CSTIME)) / TICKS_PER_S
        for fields in map(_stat, pids)
        if fields is not None
    ]
    return sum(times) if times else None


def own_start_ns() -> int:
    """Return when this process started, on the monotonic clock, accurate to about 10 ms."""
    now_ns = time.monotonic_ns()
    fields = _stat(os.getpid())
    if fields is None:
        return now_ns
    age_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) - (
        int(fields[STARTTIME]) * 1_000_000_000 // TICKS_PER_S
    )
    return now_ns - max(0, age_ns)


def _stat(pid: int) -> list[str] | None:
    try:
        text = (PROC / str(pid) / "stat").read_text()
    except OSError:
        return None
    return text.rpartition(")")[2].split()


def _pss_kib(pid: int) -> int | None:
    try:
        text = (PROC / str(pid) / "smaps_rollup").read_text()
    except OSError:
        return None
    for line in text.splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1])
    return None
