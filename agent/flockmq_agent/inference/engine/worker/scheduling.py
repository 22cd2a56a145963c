"""Chooses the length of a worker's time slices, so that the kernel runs it as soon as it gets a request.

When a task with short slices wakes, it takes the processor from one with longer slices. It gets no more processor time
in total. A worker sleeps until a request arrives, often from a device that keeps working on the same processor. Loading
a model takes longer and is not urgent, so it uses long slices, and devices come first.

This needs Linux 6.12 or later (`sched_runtime` of ordinary tasks, sched_setattr(2)); earlier kernels ignore it. Python
has no function for this call. If it fails, nothing changes.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
from typing import Final

__all__ = ["LONG_SLICE_US", "SLICE_US", "use_long_slices", "use_short_slices"]

SLICE_US: Final = 200
"""Length of a slice. Other tasks have 0.7 ms or more; 0.1 ms is the minimum. Beside 5,000 messages a second on two
cores, the slowest hundredth of inferences took 1.7 times as long as without load; with ordinary slices 2.0 times
(measured)."""

LONG_SLICE_US: Final = 3_000
"""The same while a model is loaded: more than the 2.8 ms that other tasks have at most. Beside two tasks with such
slices on one processor, a task that works for 1 ms at a time was done after 1.1 ms in nine of ten cases; beside tasks
with slices of SLICE_US after 6.2 ms, and beside ordinary ones after 5 to 8 ms (measured)."""

SCHED_SETATTR: Final = {"x86_64": 314, "aarch64": 274}
"""Number of the system call in 64-bit programs. Source: Linux, the tables of system calls."""
_ATTRIBUTES: Final = struct.Struct("IIQiIQQQ")
"""struct sched_attr: its size, policy, flags, nice, priority, runtime, deadline, period."""
_KEEP_POLICY: Final = 0x08


def use_short_slices() -> None:
    """Run this thread, and those that it starts, in slices of SLICE_US."""
    _use_slices(SLICE_US)


def use_long_slices() -> None:
    """Run this thread, and those that it starts, in slices of LONG_SLICE_US."""
    _use_slices(LONG_SLICE_US)


def _use_slices(slice_us: int) -> None:
    number = SCHED_SETATTR.get(platform.machine())
    if number is None or struct.calcsize("P") != 8:  # a 32-bit program may run on a 64-bit kernel
        return
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(
        _ATTRIBUTES.size, 0, _KEEP_POLICY, nice, 0, slice_us * 1_000, 0, 0
    )
    ctypes.CDLL(None).syscall(number, 0, attributes, 0)
