"""Recommends the safety settings that a robot's device.toml lacks, from its sensors to its motor commands.

Each setting needs a choice by the user, and files of earlier releases have none. So the findings are warnings, except
for the keys without which the device does not start.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq.cli.commands.doctor.finding import Finding
from flockmq.cli.commands.doctor.own_sensors import check_own_sensors
from flockmq.features.hall.commands.safety_keys import inputs_without_sector, missing_safety_keys
from flockmq.features.hall.commands.settings import curve_of
from flockmq_agent.contract.payloads.hall import hall_setting
from flockmq_agent.core.optional_names.commands import curve_warning
from flockmq_agent.core.signed_documents.kinds import SETTING
from flockmq_agent.fleet.settings.hall_checks import outside_problems
from flockmq_agent.inference.local.floor_needs import floor_needs

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig
    from flockmq_agent.world.floor.ground import Need


def check_safety_settings(config: Config) -> Iterator[Finding]:
    """Yield a warning for each safety setting that would suit a device, and that it lacks."""
    floor, needs = config.floor, floor_needs(config)
    moves = floor is not None and bool(floor.pose_reading)
    for command in config.command:
        yield from _check_command(command, config)
    if floor is None:
        return
    if moves and all(command.curve for command in config.command):  # else the key is missing
        yield from _check_sectors(config)
    if moves:
        curves = [curve_of(command).need for command in config.command if command.curve]
        yield from _check_body(
            floor, [*needs, *curves], is_robot=bool(config.command or floor.observers)
        )
        for command in config.command:
            inputs = [curve_of(command).need] if command.curve else needs
            around = [need for need in inputs if not isinstance(need.where, str)]
            if around or command.watched:
                read = {kind for need in around or inputs for kind in need.kinds or [""]}
                yield from check_own_sensors(config, command, read or {""})
    yield from _check_hall(floor, Path(config.state))


def _check_command(command: ModelCommandConfig, config: Config) -> Iterator[Finding]:
    name, fallback = f"command {command.topic}", command.fallback
    for problem in missing_safety_keys(command, config):
        why, _, do = problem.partition("; ")
        yield Finding("missing", f"{name}: {why}", do)
    if warning := curve_warning(command):
        why, _, do = warning.partition("; ")
        yield Finding("warn", f"{name}: {why}", do)
    is_low = command.min is not None and fallback < command.min
    is_high = command.max is not None and fallback > command.max
    is_safer = {"low": is_low, "high": is_high, "zero": fallback == 0}.get(command.safe or "")
    if (is_low or is_high) and not is_safer:
        yield Finding(
            "warn",
            f"{name} has the fallback {fallback:g}, which is {'below min' if is_low else 'above max'}",
            "min and max do not limit the fallback; correct it, unless the actuator should get this value",
        )


def _check_sectors(config: Config) -> Iterator[Finding]:
    for name in inputs_without_sector(config):
        yield Finding(
            "warn",
            f"inputs.{name} has no sector, so objects behind the device can displace one ahead",
            "add range_m = 6, view_deg = 180 to nearest; write view_deg = 360 if all directions matter alike",
        )


def _check_body(floor: FloorConfig, needs: Sequence[Need], *, is_robot: bool) -> Iterator[Finding]:
    """Check for a body if the device may find itself among the objects that it reads.

    Around a robot, which has commands or observers, any kind but `person` may be a detector's word for it. A swarm's
    agents choose the kinds themselves, so a rover finds itself only if it reads all kinds.
    """
    may_find_itself = any(
        need.kinds != {"person"} if is_robot else not need.kinds for need in needs
    )
    if floor.body is None and may_find_itself:
        yield Finding(
            "warn",
            "[floor] has no body, so the model can mistake a sighting of this device for an obstacle",
            'add body = { kind = "robot", radius_m = 0.4 }, with the class as the observers spell it',
        )


def _check_hall(floor: FloorConfig, state: Path) -> Iterator[Finding]:
    solids = {f"entry {n} of solid in [floor]": solid for n, solid in enumerate(floor.solid, 1)}
    if floor.walls and (stray := next(outside_problems(floor.walls, solids), "")):
        what, _, advice = stray.partition("; ")
        yield Finding("warn", what, advice)
    ranged = [
        name
        for name, observer in floor.observers.items()
        if observer.range_m is not None and not observer.blind
    ]
    if ranged and floor.walls is None and not floor.solid and not _has_hall(state, floor.frame):
        yield Finding(
            "warn",
            f"there is no floor plan yet, so all ground within range_m of {', '.join(ranged)} counts as watched, even "
            "behind a shelf",
            "list the walls and shelves in a file, and run `flockmq hall set FILE`; see docs/guide/commission.md",
        )


def _has_hall(state: Path, frame: str) -> bool:
    """Return whether the device has stored a setting with this frame's hall."""
    try:
        return f'"{hall_setting(frame)}"'.encode() in (state / SETTING.file).read_bytes()
    except OSError:
        return False
