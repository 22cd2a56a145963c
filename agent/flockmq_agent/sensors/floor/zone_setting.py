"""Combines the zones of `[floor]` with those of the device's setting."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.errors import SettingKeysError
from flockmq_agent.contract.payloads.floor import ZONES_MAX
from flockmq_agent.core.config.tables.floor import FloorConfig, Points, floor_problem

if TYPE_CHECKING:
    from collections.abc import Mapping


def overridden_zones(floor: FloorConfig, values: Mapping[str, Any]) -> dict[str, Points]:
    """Return the zones in force. A zone of the setting replaces the file's, and one without corners removes it.

    Raises:
        SettingKeysError: A zone cannot be used, or there are too many.
    """
    zones = dict(floor.zones) | {
        name: _outline(floor, name, value) for name, value in values.items()
    }
    zones = {name: corners for name, corners in zones.items() if corners}
    if surplus := list(zones)[ZONES_MAX:]:
        raise SettingKeysError(
            f"a device has at most {ZONES_MAX} zones; give some to another device", *surplus
        )
    return zones


def _outline(floor: FloorConfig, name: str, value: object) -> Points:
    try:
        corners = msgspec.convert(value, Points)
    except msgspec.ValidationError:
        problem = f"the zone {name:.40} is not a list of corners; write metres, as in [[0, 0], [2, 0], [2, 1.5]]"
        raise SettingKeysError(problem, name) from None
    if not corners:
        return ()
    checked = FloorConfig(zones={name: corners}, extent_m=floor.extent_m)
    if problem := floor_problem(checked, ""):
        raise SettingKeysError(problem.replace(" in [floor]", "", 1), name)
    return checked.zones[name]
