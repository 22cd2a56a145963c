"""The objects in `flockmq status --world`: each floor with its zones, then the obstacles that are on none."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from flockmq.cli.output.tables import escaped, print_long_table
from flockmq_agent.contract.payloads.floor import OWN_FRAME

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq.cli.commands.status.world_fields import FloorView, WorldView, ZoneView


def render_objects(view: WorldView, console: Console) -> None:
    """Print what a device knows of objects and zones."""
    for frame, floor in view.floors.items():
        _render_floor(frame, floor, console)
    rows = []
    for obstacle in view.obstacles:
        has_place = obstacle.x_m is not None and obstacle.y_m is not None
        # Obstacles that are on no floor are listed here.
        if not (has_place and view.floors) or obstacle.frame in {"", OWN_FRAME}:
            place = f"{obstacle.x_m:.1f}, {obstacle.y_m:.1f} {obstacle.frame}" if has_place else ""
            name, where = f"{obstacle.kind} {obstacle.id}", f"{obstacle.approach} {place}".strip()
            rows.append((name, obstacle.device, where, f"{obstacle.distance_m:.0f} m"))
    if rows:
        print_long_table(console, ("object", "seen by", "where", "distance"), rows)
    elif not any(floor.objects for floor in view.floors.values()):
        console.print("no objects")


def _render_floor(frame: str, floor: FloorView, console: Console) -> None:
    console.print(f"floor [bold]{escaped(frame)}[/bold]")
    rows = []
    for floor_object in floor.objects:
        name = (
            f"{floor_object.obstacle} ({floor_object.id})"
            if floor_object.obstacle
            else floor_object.id
        )
        row = (
            f"{floor_object.kind} {name}",
            f"{floor_object.x_m:.1f}, {floor_object.y_m:.1f} ± {floor_object.error_m:.1f} m",
            f"{math.hypot(floor_object.vx_mps, floor_object.vy_mps):.1f} m/s",
            "" if floor_object.distance_m is None else f"{floor_object.distance_m:.1f} m",
            f"{floor_object.age_ms / 1000:.1f} s" if floor_object.observers else "",
            ", ".join(floor_object.observers) or "remembered",
        )
        rows.append(row)
    if rows:
        print_long_table(console, ("object", "x, y", "speed", "distance", "age", "seen by"), rows)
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
