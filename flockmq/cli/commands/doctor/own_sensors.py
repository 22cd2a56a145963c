"""Checks that a robot's own sensors cover what its command watches, and that something detects other robots."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.doctor.finding import Finding
from flockmq_agent.contract.payloads.floor import Coverage, kind_name
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.sensors.floor.placement import mounted
from flockmq_agent.world.floor.coverage import Views, survey
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.hall import NO_HALL
from flockmq_agent.world.floor.visibility import Occluders
from flockmq_agent.world.floor.walking import ways_from

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.floor import ObserverConfig
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig

POSES: Final = tuple(
    (x, y, math.radians(heading_deg))
    for heading_deg in range(0, 90, 5)
    for x in (0.0, -0.049, 0.049)
    for y in (0.0, -0.049, 0.049)
)
"""The poses to test. Whether a person fits into a gap depends on its alignment with the raster, so they span a cell."""
STEP_DEG: Final = 10
"""Advised angles are multiples of this."""


def check_own_sensors(
    config: Config, command: ModelCommandConfig, read: Collection[str]
) -> Iterator[Finding]:
    """Yield the warnings about one command of a robot. `read` has the kinds that its inputs use; "" means all."""
    floor, watched, name = config.floor, command.watched, f"command {command.topic}"
    assert floor is not None
    kinds = set(map(kind_name, watched.kinds)) or set(read) if watched else set()
    body = kind_name(floor.body.kind) if floor.body else ""
    poses_alone = (
        f"poses alone do not show a {body} that has lost its position, its radio or its power"
    )
    brakes = not {body, ""}.isdisjoint(read)
    if body and command.curve and not brakes:
        yield Finding(
            "warn",
            f"{name} does not brake for another {body}",
            f'unless it never meets one, add "{body}" to kinds in its input, in watched, and in its own sensor',
        )
    elif body and brakes and watched and {body, ""}.isdisjoint(kinds):
        yield Finding(
            "warn",
            f"{name} can hit another {body} at full speed: {poses_alone}",
            f'unless it never meets one, let its own sensor detect it, and add "{body}" to kinds there and in watched',
        )
    if not watched:
        return
    sector, gaps = Sector(watched.range_m, watched.view_deg), set()
    # A sensor without a table may state its kinds and its view in each scan.
    has_unknown = any((sensor.name or UNNAMED) not in floor.observers for sensor in config.sensors)
    for kind in () if has_unknown else sorted(kinds):
        own = [observer for observer in floor.observers.values() if _detects(observer, kind)]
        if not own and (floor.observers or (body and kind == body)):
            what = f'"{kind}"' if kind else "all classes"
            yield Finding(
                "warn",
                f"no sensor of this device detects {what}, so {name} uses its fallback wherever no other observer does",
                f"let a sensor detect {what}, and say so with kinds in [floor.observers]; or change kinds in watched"
                + (f", but {poses_alone}" if body and kind == body else ""),
            )
        elif own and all(observer.range_m for observer in own):
            gaps.add(_advice(own, sector, floor.body.radius_m if floor.body else 0.0))
    for gap, remedy in sorted(filter(None, gaps)):
        yield Finding(
            "warn",
            f"this device's sensors do not cover the ground {gap}, which {name} watches; "
            "where no other observer does, the robot is slow or does not start",
            remedy,
        )


def _detects(observer: ObserverConfig, kind: str) -> bool:
    renames = observer.renames
    return not observer.kinds or kind in (
        renames.get(name, name) for name in map(kind_name, observer.kinds)
    )


def _advice(own: Sequence[ObserverConfig], sector: Sector, body_m: float) -> tuple[str, str] | None:
    """Return where some sensors leave a gap in a sector, and the keys that close it; None if they leave none."""
    if (gap := _gap(own, sector, body_m)) is None:
        return None
    ahead_m, left_m = gap
    where = (
        f"{abs(ahead_m):.1f} m {'behind' if ahead_m < 0 else 'ahead'} and "
        f"{abs(left_m):.1f} m to the {'right' if left_m < 0 else 'left'}"
    )
    shorter_m = {
        math.floor(((observer.range_m or 0) - math.hypot(*(observer.mount or (0, 0))[:2])) * 9.9)
        / 10
        for observer in own
    }  # the polygon of a view is up to 1 % short of its range
    ranges_m = [
        sector.range_m,
        *sorted((m for m in shorter_m if body_m < m < sector.range_m), reverse=True),
    ]
    narrower_deg = range(math.ceil(sector.view_deg / STEP_DEG - 1) * STEP_DEG, 0, -STEP_DEG)
    for view_deg in (sector.view_deg, *narrower_deg):
        for range_m in ranges_m:
            if _gap(own, Sector(range_m, view_deg), body_m) is None:
                keys = [f"range_m = {range_m:g}"] * (range_m != sector.range_m)
                keys += [f"view_deg = {view_deg:g}"] * (view_deg != sector.view_deg)
                return (
                    where,
                    f"add a sensor; or set {' and '.join(keys)} in watched, if the robot can stop within that",
                )
    return (
        where,
        "check mount in [floor.observers]; radius_m of body in [floor] must reach a sensor that looks ahead",
    )


def _gap(own: Sequence[ObserverConfig], sector: Sector, body_m: float) -> Point | None:
    """Return a near point of a sector that some sensors leave unwatched on an empty floor, relative to the robot."""
    visible = Occluders(NO_HALL).visible
    for pose in POSES:
        outlines = (
            visible(mounted(pose, observer.mount), observer.range_m, observer.view_deg)
            for observer in own
        )
        ground = sector.ground(pose, NO_HALL, body_m)
        if cells := survey(
            ground, Views(tuple(Coverage(outline) for outline in outlines if outline)), None
        )[1]:
            nearest = ways_from(NO_HALL, *pose[:2], sector.range_m).nearest(cells)
            return to_pose(pose, *ground.window.point_in(nearest))
    return None
