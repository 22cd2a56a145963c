"""Measures the traffic and the CPU time of the machines at an emulated access point."""

from __future__ import annotations

import time
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import numpy as np

from bench.common.procfs import cpu_s, family

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from bench.common.processes import RoleProcess

__all__ = ["Meter"]


class Meter:
    """Adds up what is used within windows of time.

    Args:
        access_point: Counts the bytes.
        machines: The processes whose CPU time counts, with their children's.
    """

    def __init__(self, access_point: RoleProcess, machines: list[RoleProcess]) -> None:
        self._access_point = access_point
        self._cpu_s = {each.pid: 0.0 for each in machines}
        self._bytes = np.zeros(len(access_point.opened) - 1)
        self._windows: list[tuple[float, float]] = []

    @asynccontextmanager
    async def window(self) -> AsyncIterator[None]:
        """Measure while the block runs."""
        await self._add_counters(-1)
        began_s = time.monotonic()
        yield
        self._windows.append((began_s, time.monotonic()))
        await self._add_counters(1)

    @property
    def seconds(self) -> float:
        """The length of all windows."""
        return sum(end_s - begin_s for begin_s, end_s in self._windows)

    def covers(self, at_s: float) -> bool:
        """Return whether a time of the monotonic clock lies in a window."""
        return any(begin_s <= at_s < end_s for begin_s, end_s in self._windows)

    def mbit_s(self) -> list[float]:
        """Return each station's traffic, in both directions together."""
        return [float(each) * 8 / 1e6 / self.seconds for each in self._bytes]

    def cores(self, *machines: RoleProcess) -> float:
        """Return the CPU seconds that some machines together have used in a second."""
        return sum(self._cpu_s[each.pid] for each in machines) / self.seconds

    async def _add_counters(self, sign: int) -> None:
        for pid, pids in family(set(self._cpu_s)).items():
            self._cpu_s[pid] += sign * (cpu_s(pids) or 0.0)
        self._bytes += sign * np.array(await self._access_point.ask("carried"))
