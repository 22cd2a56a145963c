"""One run of a device: the product's own parts between a sensor and a motor, on a stand-in node."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.device import PARTS
from flockmq_agent.core.parts.context import PartContext
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_agent.core.parts.supervisor import PartSupervisor
from flockmq_agent.world.reducer import World

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.sensor import Observation
    from sim.loop.mesh import StandInNode

__all__ = ["LoopDevice"]

PART_NAMES: Final = {
    "settings",
    "lost objects",
    "commands",
    "release",
    "floor",
    "tracker",
    "interest",
    "sensors",
}


class QueueSensor:
    """A Python sensor that yields what the simulated camera puts into it."""

    ttl_ms = 10_000

    def __init__(self) -> None:
        self.queue: asyncio.Queue[Observation] = asyncio.Queue()

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield each frame."""
        while True:
            yield await self.queue.get()


class LoopDevice:
    """A device from one start to its end. `camera` names its Python sensor, if it has one."""

    def __init__(self, config: Config, node: StandInNode, camera: str = "") -> None:
        self.node, self.camera = node, QueueSensor()
        world = World(config.site, config.device)
        self.parts = parts = PartSupervisor(world)
        stand_in: Any = node
        local_device, sensors = (
            LocalDevice(stand_in, config.site),
            {camera: self.camera} if camera else {},
        )
        context = PartContext(
            config, stand_in, world, local_device, stand_in, None, sensors, None, parts
        )
        self._names = []
        for spec in PARTS:
            if spec.name in PART_NAMES and spec.is_needed(context):
                parts.add(spec.name, spec.load()(context))
                self._names.append(spec.name)
        node.deliver, node.reads = parts.deliver, parts.reads

    def status(self) -> str:
        """Return what the status says about the commands."""
        report: dict[str, Any] = {}
        self.parts.report(report)
        return msgspec.json.encode(report["commands"]).decode()

    def kill(self) -> None:
        """End the device without a last message."""
        self.node.close()
        for name in self._names:
            self.parts.cancel(name)
