"""Sends a device's records to the demo.

The records of one turn of the event loop are written together at its end, without any further buffer, so they survive a
kill. A full pipe blocks the device.
"""

from __future__ import annotations

import asyncio
import os
import time
from typing import TYPE_CHECKING

from flockmq.cli.apps.demo.device_messages import (
    DecisionMade,
    EventPreviewed,
    EventPublished,
    EventReceived,
    FaultRequested,
    ForecastScored,
    LinkChanged,
    ModelActive,
    Record,
    write_records,
)
from flockmq.cli.apps.demo.scenario import FaultInjection
from flockmq_agent.core.interfaces.observer import Observer

if TYPE_CHECKING:
    from collections.abc import Callable


class Reporter(Observer):
    """Writes records to a pipe.

    Args:
        descriptor: The pipe, in blocking mode.
        on_closed: Called once when the reader has closed the pipe.
    """

    drills = tuple(FaultInjection)

    def __init__(self, descriptor: int, on_closed: Callable[[], None]) -> None:
        self._descriptor = descriptor
        self._on_closed = on_closed
        self._broken = False
        self._records: list[Record] = []

    def add(self, record: Record) -> None:
        """Write a record at the end of this turn."""
        if not self._records:
            asyncio.get_running_loop().call_soon(self.flush)
        self._records.append(record)

    def flush(self) -> None:
        """Write all records now."""
        records, self._records = self._records, []
        if not records or self._broken:
            return
        line = memoryview(write_records(records))
        try:
            while line:
                line = line[os.write(self._descriptor, line) :]
        except OSError:
            self._broken = True
            self._on_closed()

    def request_drill(self, drill: str, subject: str) -> None:
        """Report an operator's fault-injection request."""
        self.add(FaultRequested(drill, subject))

    def obstacle_published(self, key: str, published_ns: int) -> None:
        """Report an obstacle event of this device, which the mesh has acknowledged."""
        self.add(EventPublished(key, published_ns, time.monotonic_ns()))

    def obstacle_applied(self, origin: str, key: str, applied_ns: int, rebuild: bool) -> None:  # noqa: FBT001 - `Observer` defines the signature
        """Report another device's obstacle event."""
        self.add(EventReceived(origin, key, applied_ns, rebuild))

    def obstacle_previewed(self, origin: str, key: str, applied_ns: int) -> None:
        """Report an obstacle event that only the world has so far."""
        self.add(EventPreviewed(origin, key, applied_ns))

    def decided(self, latency_ns: int) -> None:
        """Report an inference."""
        self.add(DecisionMade(time.monotonic_ns(), latency_ns))

    def forecast_judged(self, error: float, persistence_error: float, values: int) -> None:
        """Report the error of a forecast."""
        self.add(ForecastScored(error, persistence_error, values))

    def model_active(self, name: str, version: str, sha256: str) -> None:
        """Report the model version in use."""
        self.add(ModelActive(name, version, sha256))

    def link_changed(self, peer: str, up: bool, at_ns: int) -> None:  # noqa: FBT001 - `Observer` defines the signature
        """Report a link that went up or down."""
        self.add(LinkChanged(peer, up, at_ns))
