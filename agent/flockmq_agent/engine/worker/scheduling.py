"""Tunes a worker's scheduler time slices, so that the kernel runs it as soon as it gets a request.

A waking task with short slices preempts a task with longer slices, but gets no more CPU time in total. A worker sleeps
until a request arrives, often from a device process that keeps running on the same CPU. Loading a model takes longer
and is not urgent, so the worker then uses long slices and yields to devices.

This needs Linux 6.12 or later (`sched_runtime` of ordinary tasks, sched_setattr(2)); earlier kernels ignore the
setting. Python has no wrapper for this system call. If the call fails, nothing changes.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
from typing import Final

SLICE_US: Final = 200
"""Slice length for inferences. Other tasks have 0.7 ms or more; 0.1 ms is the minimum. Under a load of 5,000 messages
per second on two cores, the 99th percentile of inference time was 1.7 times that without load, against 2.0 times with
default slices (measured)."""

LONG_SLICE_US: Final = 3_000
"""Slice length while a model loads: longer than the 2.8 ms that other tasks have at most. A task that works in bursts
of 1 ms and shares a CPU with two other tasks finished after 1.1 ms (90th percentile) if those had this slice length,
after 6.2 ms if they had SLICE_US, and after 5 to 8 ms if they had default slices (measured)."""

SCHED_SETATTR: Final = {"x86_64": 314, "aarch64": 274}
"""System call number in 64-bit programs, by architecture. Source: the Linux system call tables."""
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
