"""The operator's side of the settings that override device.toml: checks a change, and merges it into the setting.

A change names only some keys, so that saving a zone cannot discard a calibration. The device checks the result again,
together with its file.
"""

from __future__ import annotations

import json
import math
from functools import partial
from typing import TYPE_CHECKING, Any

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.commissioning import ZONES_SETTING
from flockmq_agent.fleet.settings.publishing import publish_setting
from flockmq_agent.fleet.settings.setting import encode_value
from flockmq_agent.sensors.floor.zone_setting import overridden_zones

if TYPE_CHECKING:
    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.fleet.settings.publishing import SettingChange, SettingResult


async def save(access: FleetAccess, change: SettingChange) -> SettingResult:
    """Change some keys of a device's zones or of a camera's geometry. Raises FlockmqError."""
    return await publish_setting(access, as_override(change))


def as_override(change: SettingChange) -> SettingChange:
    """Return a change that keeps the keys which it does not name, and is checked before it is signed.

    Raises:
        SettingError: The change names no device, or its value is no object.
    """
    values = json.loads(encode_value(change.value))
    if values is None:
        return change
    if not change.device:
        raise SettingError(f"{change.name} belongs to one device; specify it with --device")
    if not isinstance(values, dict):
        raise SettingError(
            f"{change.name} takes a JSON object, or null; see docs/reference/robot-topics.md"
        )
    return change._replace(revise=partial(_merged, change.name, values))


def _merged(name: str, values: dict[str, Any], current: object) -> str:
    """Return a setting's next value as JSON. Raises SettingError."""
    before = current if isinstance(current, dict) else {}
    for key in values.keys() - before.keys():
        if values[key] is None:
            key_names = ", ".join(before) or "none"
            raise SettingError(f"{name} has no key {key:.40} to remove; its keys are: {key_names}")
    merged = {key: value for key, value in (before | values).items() if value is not None}
    if name == ZONES_SETTING:
        overridden_zones(FloorConfig(extent_m=math.inf), merged)
    else:
        from flockmq.features.cameras.setting import check_setting  # noqa: PLC0415 - it loads the code for cameras

        check_setting(merged)
    return json.dumps(merged or None)
