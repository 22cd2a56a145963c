"""The objects in `flockmq status --world`: each floor with its zones, then the obstacles that are on none."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from rich.table import Table

from flockmq_agent.cli.output.tables import escaped
from flockmq_agent.contract.payloads.floor import OWN_FRAME

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq_agent.cli.commands.status.world_fields import FloorView, WorldView, ZoneView


def render_objects(view: WorldView, console: Console) -> None:
    """Print what a device knows of objects and zones."""
    for frame, floor in view.floors.items():
        _render_floor(frame, floor, console)
    table = Table("object", "seen by", "where", "distance", box=None, pad_edge=False)
    for each in view.obstacles:
        has_place = each.x_m is not None and each.y_m is not None
        # A device of an earlier release reports no floors, so all its obstacles are listed here.
        if not (has_place and view.floors) or each.frame in {"", OWN_FRAME}:
            place = f"{each.x_m:.1f}, {each.y_m:.1f} {each.frame}" if has_place else ""
            where = escaped(f"{each.approach} {place}".strip())
            table.add_row(
                escaped(f"{each.kind} {each.id}"),
                escaped(each.device),
                where,
                f"{each.distance_m:.0f} m",
            )
    if table.row_count:
        console.print(table)
    elif not any(floor.objects for floor in view.floors.values()):
        console.print("no objects")


def _render_floor(frame: str, floor: FloorView, console: Console) -> None:
    console.print(f"floor [bold]{escaped(frame)}[/bold]")
    columns = "object", "x, y", "speed", "distance", "age", "seen by"
    table = Table(*columns, box=None, pad_edge=False)
    for each in floor.objects:
        name = f"{each.obstacle} ({each.id})" if each.obstacle else each.id
        table.add_row(
            escaped(f"{each.kind} {name}"),
            f"{each.x_m:.1f}, {each.y_m:.1f} ± {each.error_m:.1f} m",
            f"{math.hypot(each.vx_mps, each.vy_mps):.1f} m/s",
            "" if each.distance_m is None else f"{each.distance_m:.1f} m",
            f"{each.age_ms / 1000:.1f} s" if each.observers else "",
            escaped(", ".join(each.observers)) or "remembered",
        )
    if table.row_count:
        console.print(table)
    for device, (x, y, heading) in floor.poses.items():
        console.print(
            f"{escaped(device)} is at {x:.1f}, {y:.1f}, heading {math.degrees(heading):.0f}°"
        )
    for name, zone in floor.zones.items():
        console.print(f"zone {escaped(name)}: {_zone_text(zone)}")


def _zone_text(zone: ZoneView) -> str:
    inside = escaped(", ".join(f"{count} {kind}" for kind, count in zone.kinds.items()))
    if not zone.watched:
        return "[yellow]not watched[/yellow]" + (inside and f"; at least {inside}")
    only = escaped(", ".join(zone.only_kinds))
    return (inside or "empty") + (only and f"; watched only for {only}")
