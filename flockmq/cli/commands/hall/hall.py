"""`flockmq hall`: converts between a hall's file and its setting."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.cli.commands.setting.settings import known_settings, set_for_all
from flockmq.cli.output.text import count_of, print_json, print_line
from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.payloads.hall import SolidPlan, hall_setting
from flockmq_agent.contract.text.typed_values import expanded
from flockmq_agent.core.config.file import read_table
from flockmq_agent.core.interfaces.commissioning import is_hall
from flockmq_agent.fleet.settings.hall_checks import checked_hall, read_plan
from flockmq_agent.fleet.settings.publishing import SettingChange
from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq.cli.connection.connect import Target
    from flockmq_agent.contract.payloads.hall import HallPlan
    from flockmq_agent.fleet.settings.publishing import SettingResult

DECIMALS: Final = 3
"""Lengths are rounded to millimetres. Drawing programs export 15 digits, which would triple the setting's size."""


def read_hall(file: Path) -> HallPlan:
    """Return the checked hall of a file. Raises ConfigError or SettingError."""
    table = read_table(expanded(file), "the floor plan", "specify the file with the floor plan")
    try:
        return checked_hall(hall_setting(read_plan(table).frame), _rounded(table))
    except SettingError as error:
        raise SettingError(f"{file}: {error}") from None


def set_hall(
    target: Target, file: Path, after: int | None, sites: tuple[str, ...]
) -> list[SettingResult]:
    """Publish the hall of a file, and say how it was read. Raises FlockmqError."""
    plan = read_hall(file)
    value = json.dumps(_rounded(msgspec.to_builtins(plan)))
    done = set_for_all(target, SettingChange(hall_setting(plan.frame), value, after), sites)
    walls = "no walls"
    if plan.walls:
        west, south, east, north = bounds_of(plan.walls)
        walls = f"walls of {east - west:g} by {north - south:g} m"
    solids, zones = count_of(len(plan.solid or ()), "solid"), count_of(len(plan.zones), "zone")
    print_line(f"the floor plan of the frame {plan.frame} has {walls}, {solids} and {zones}")
    return done


def show(target: Target, frame: str, *, as_json: bool) -> None:
    """Print the hall that a device has from its site. Raises NoDevice or SettingError."""
    settings = known_settings(target).items()
    values = [msgspec.json.decode(setting.value) for name, setting in settings if is_hall(name)]
    plans = {plan.frame: plan for plan in map(read_plan, filter(None, values))}
    if not plans:
        raise SettingError("the site has no floor plan; give it one with `flockmq hall set FILE`")
    if frame not in plans and (frame or len(plans) > 1):
        raise SettingError(f"specify one of the frames that have a floor plan: {', '.join(plans)}")
    plan = plans[frame or next(iter(plans))]
    if as_json:
        print_json(plan)
    else:
        for line in _toml_lines(plan):
            print_line(line)


def _toml_lines(plan: HallPlan) -> Iterator[str]:
    for key, value in ({"frame": plan.frame} | msgspec.to_builtins(plan)).items():
        if key not in {"solid", "zones"}:
            yield f"{key} = {_toml(value)}"
    if plan.solid is not None:
        yield "solid = ["
        yield from (f"    {_toml(solid)}," for solid in plan.solid)
        yield "]"
    if plan.zones:
        yield from ("", "[zones]")
        yield from (f"{name} = {_toml(outline)}" for name, outline in plan.zones.items())


def _toml(value: object) -> str:
    if isinstance(value, SolidPlan):
        pairs = (f"{key} = {_toml(member)}" for key, member in msgspec.to_builtins(value).items())
        return f"{{ {', '.join(pairs)} }}"
    return json.dumps(_rounded(value), ensure_ascii=False)


def _rounded(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _rounded(member) for key, member in value.items()}
    if isinstance(value, list | tuple):
        return [_rounded(element) for element in value]
    if isinstance(value, float):
        value = round(value, DECIMALS)
        return int(value) if value.is_integer() else value
    return value
