"""A complete device of a fleet, which records how old the readings of others are when they arrive."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import TYPE_CHECKING

from bench.common.role import BenchRole
from bench.common.waiting import until
from flockmq_agent.core.config.device_config import load
from flockmq_agent.device import Device

if TYPE_CHECKING:
    from flockmq_broker.node.node import Delivered

__all__ = ["SensingDevice"]


class SensingDevice(BenchRole):
    """Runs one device from its configuration."""

    async def open(self, *, config: str) -> int:
        """Start it; return the port that neighbours dial."""
        self._delays_ms: list[float] = []
        self._device = Device(load(Path(config)))
        await self._device.start()
        self._device.node.subscribe(self._deliver)
        return self._device.node.link_port

    async def linked(self) -> None:
        """Wait until it has a link."""
        peers = self._device.node.statistics
        await until(lambda: any(peer.established for peer in peers().mesh.peers), every_s=0.1)

    async def delays_ms(self) -> list[float]:
        """Return the latencies of other devices' readings, in ms."""
        return self._delays_ms

    async def close(self) -> None:
        """Stop."""
        await self._device.stop()

    def _deliver(self, batch: list[Delivered]) -> None:
        now_ns = time.monotonic_ns()
        for message in batch:
            if "/sensor/" in message.topic and message.origin != self._device.node.device:
                made_ns = json.loads(message.payload)["at_ns"]
                self._delays_ms.append((now_ns - made_ns) / 1e6)
