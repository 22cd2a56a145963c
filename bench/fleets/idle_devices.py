"""The unmeasured devices of the `idle` fleet: complete devices that share one process."""

from __future__ import annotations

import asyncio
from pathlib import Path

from bench.common.role import BenchRole
from bench.common.waiting import until
from flockmq_agent.core.config.device_config import load
from flockmq_agent.device import Device

__all__ = ["IdleDevices"]


class IdleDevices(BenchRole):
    """Runs devices from their configurations."""

    async def open(self, *, configs: list[str]) -> None:
        """Start them all."""
        self._devices = [Device(load(Path(config))) for config in configs]
        for device in self._devices:
            await device.start()

    async def linked(self, *, links: int) -> None:
        """Wait until each has this many links."""

        def done() -> bool:
            found = (device.node.statistics().mesh.peers for device in self._devices)
            return all(sum(peer.established for peer in peers) >= links for peers in found)

        await until(done, every_s=0.1)

    async def close(self) -> None:
        """Stop them."""
        await asyncio.gather(*(device.stop() for device in self._devices))
