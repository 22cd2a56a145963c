"""Finds the zones that several devices define differently under one name. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.world.floor.geometry import shape_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import FloorLayout, Polygon


def zone_conflicts(layouts: Mapping[str, FloorLayout]) -> dict[str, tuple[str, ...]]:
    """Return, by the name of each zone with differing polygons, one device for each polygon: the first by id.

    Args:
        layouts: The layouts of one frame, by device.
    """
    outlines: dict[str, dict[Polygon, str]] = {}
    for device in sorted(layouts):
        for name, outline in layouts[device].zones.items():
            outlines.setdefault(name, {}).setdefault(outline, device)
    conflicts = {}
    for name, devices in outlines.items():
        if len(devices) > 1:
            shapes = {shape_of(outline): device for outline, device in reversed(devices.items())}
            if len(shapes) > 1:
                conflicts[name] = tuple(sorted(shapes.values()))
    return conflicts
