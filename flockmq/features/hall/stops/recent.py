"""Keeps the newest stops in memory, for a device without `[history]`."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.core.optional_names.stops import StoredStop

BYTES_MAX: Final = 500_000
"""The size of all records: several hundred ordinary stops, or ten minutes of a command that keeps changing."""


class RecentStops:
    """The newest records, up to BYTES_MAX. Implements `StopStore`."""

    def __init__(self) -> None:
        self._stops: deque[StoredStop] = deque()
        self._bytes = 0

    def add_stop(self, stop: StoredStop) -> None:
        """Keep a record, and evict the oldest ones if necessary."""
        self._stops.append(stop)
        self._bytes += len(stop.content)
        while self._bytes > BYTES_MAX:
            self._bytes -= len(self._stops.popleft().content)

    async def read_stops(self, before_ms: int, count: int) -> list[StoredStop]:
        """Return the newest records before a time, oldest first."""
        earlier = (stop for stop in self._stops if stop.at_ms < before_ms)
        return sorted(earlier, key=lambda stop: stop.at_ms)[-count:]
