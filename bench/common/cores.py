"""Pins one device to a core of its own, since every device of a real fleet has its own CPU."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from bench.common.procfs import family

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["reserve_core"]


def reserve_core(device_pid: int, other_pids: Iterable[int]) -> None:
    """Let a device and its workers run on one core, and the other processes on the rest, if there is more than one."""
    reserved, *rest = sorted(os.sched_getaffinity(0))
    if not rest:
        return
    for pid in (device_pid, *other_pids):
        for member in family({pid})[pid]:
            for thread in Path(f"/proc/{member}/task").iterdir():
                os.sched_setaffinity(int(thread.name), {reserved} if pid == device_pid else rest)
