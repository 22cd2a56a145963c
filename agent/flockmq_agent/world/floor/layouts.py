"""`Layouts`: what the devices of one frame have configured. Views share it until that changes. It does no I/O."""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING

from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.zone_conflicts import zone_conflicts

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import FloorLayout, Polygon

__all__ = ["Layouts"]


class Layouts:
    """The zones and fixed poses of one frame, from its layouts by device."""

    def __init__(self, by_device: Mapping[str, FloorLayout]) -> None:
        self.by_device = by_device
        layouts = sorted(by_device.items(), reverse=True)
        outlines = {name: outline for _, each in layouts for name, outline in each.zones.items()}
        self.outlines: Mapping[str, Polygon] = MappingProxyType(dict(sorted(outlines.items())))
        self.circles = {name: Circle.around(each) for name, each in self.outlines.items()}
        self.disputed = zone_conflicts(by_device)
        self.poses = {device: each.pose for device, each in by_device.items() if each.pose}
