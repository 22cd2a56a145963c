"""`Layouts`: a frame's hall, zones and fixed poses, shared by views until they change. It does no I/O."""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING

from flockmq_agent.world.floor.hall import NO_HALL
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.zone_conflicts import zone_conflicts

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import FloorLayout, Polygon
    from flockmq_agent.world.floor.hall import Hall


class Layouts:
    """The floor plan, zones and fixed poses of one frame. A zone of the plan overrides devices' zones of that name.

    Attributes:
        unwatchable: The zones that count as unwatched whatever observers cover, each with the reason.
    """

    def __init__(self, by_device: Mapping[str, FloorLayout], hall: Hall = NO_HALL) -> None:
        self.by_device, self.hall = by_device, hall
        layouts = sorted(by_device.items(), reverse=True)
        outlines = {name: outline for _, each in layouts for name, outline in each.zones.items()}
        outlines |= hall.zones
        self.outlines: Mapping[str, Polygon] = MappingProxyType(dict(sorted(outlines.items())))
        self.circles = {name: Circle.around(each) for name, each in self.outlines.items()}
        conflicts = zone_conflicts(by_device).items()
        self.disputed = {name: devices for name, devices in conflicts if name not in hall.zones}
        self.poses = {device: each.pose for device, each in by_device.items() if each.pose}
        unconfirmed = {name for _, each in layouts for name in each.unconfirmed} - hall.zones.keys()
        self.unwatchable = {
            name: f"the zone {name} awaits confirmation, since the operator who saved it is revoked"
            for name in (unconfirmed if hall.is_confirmed else outlines)
        } | {
            name: f"the zone {name} has different outlines on {' and '.join(devices[:2])}"
            for name, devices in self.disputed.items()
        }

    def all_outlines(self, name: str) -> list[Polygon]:
        """Return a zone's outline; several if devices define it differently, and none if it is unknown."""
        if name in self.disputed:
            return [each.zones[name] for each in self.by_device.values() if name in each.zones]
        return [self.outlines[name]] if name in self.outlines else []
