"""Reports of obstacles, and what a fleet shows of them."""

import asyncio
import json

from flockmq_agent.core.parts.local_device import LocalDevice
from tests.agent.operations.swarm import LOCAL

REPORT = LOCAL + "obstacle/r/report"


def rock(ttl_s=5, x=3, kind="rock", **more):
    return json.dumps({"kind": kind, "x": x, "y": 1, "ttl_s": ttl_s} | more).encode()


async def shown(fleet, names="abc"):
    """Return x of the objects on each device's map, which the list of obstacles must have too."""
    await asyncio.sleep(2)
    worlds = [fleet.device(name).world.snapshot() for name in names]
    on_maps = [[each.x_m for each in world.objects.values()] for world in worlds]
    assert on_maps == [[each.event.x_m for each in world.distinct_obstacles()] for world in worlds]
    return on_maps


def set_clock(monkeypatch, fleet, name, ahead_s):
    """Date the operations of a device wrongly."""
    right, target, ahead_ms = LocalDevice.now_ms, fleet.device(name).node, round(ahead_s * 1000)
    monkeypatch.setattr(
        LocalDevice, "now_ms", lambda self: right(self) + ahead_ms * (self.node is target)
    )
