"""Runs long work for the page in slices, between which the device tracks, decides and sends its commands."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Generator
from typing import TypeAlias, TypeVar

from flockmq.features.http.page.limits import SLICE_S

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
"""Work that yields wherever it may be paused, and returns its result."""


async def in_slices(steps: Steps[T]) -> tuple[T, float]:
    """Return the result of some work, and its CPU time in seconds. After each slice it pauses for as long."""
    spent_s = 0.0
    while True:
        began_s = time.thread_time()
        try:
            next(steps)
            while time.thread_time() - began_s < SLICE_S:
                next(steps)
        except StopIteration as end:
            return end.value, spent_s + time.thread_time() - began_s
        spent_s += time.thread_time() - began_s
        await asyncio.sleep(SLICE_S)  # a command takes several turns of the loop, so one is too few
