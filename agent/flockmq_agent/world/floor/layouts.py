"""`Layouts`: a frame's hall, zones and fixed poses, shared by views until they change. It does no I/O."""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING

from flockmq_agent.world.floor.hall import NO_HALL, Hall
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.zone_conflicts import zone_conflicts

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import FloorLayout, Polygon


class Layouts:
    """The floor plan, zones and fixed poses of one frame. A zone of the plan overrides devices' zones of that name.

    Attributes:
        unwatchable: The zones that count as unwatched whatever observers cover, each with the reason.
    """

    def __init__(self, by_device: Mapping[str, FloorLayout], hall: Hall = NO_HALL) -> None:
        self.by_device, self.hall = by_device, hall
        layouts = sorted(by_device.items(), reverse=True)
        outlines = {
            name: outline for _, layout in layouts for name, outline in layout.zones.items()
        }
        outlines |= hall.zones
        self.outlines: Mapping[str, Polygon] = MappingProxyType(dict(sorted(outlines.items())))
        self.circles = {name: Circle.around(outline) for name, outline in self.outlines.items()}
        conflicts = zone_conflicts(by_device).items()
        self.disputed = {name: devices for name, devices in conflicts if name not in hall.zones}
        self.poses = {device: layout.pose for device, layout in by_device.items() if layout.pose}
        unconfirmed = {
            name for _, layout in layouts for name in layout.unconfirmed
        } - hall.zones.keys()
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
            return [
                layout.zones[name] for layout in self.by_device.values() if name in layout.zones
            ]
        return [self.outlines[name]] if name in self.outlines else []
