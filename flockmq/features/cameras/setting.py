"""Combines the options of a camera in device.toml with those of its setting."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from flockmq.features.cameras.options import Options, check_geometry
from flockmq_agent.contract.errors import SensorError, SettingKeysError
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.interfaces.images import Geometry

if TYPE_CHECKING:
    from collections.abc import Mapping

KEYS: Final = (*Geometry.__struct_fields__, "delay_ms", "view_checked")
"""The options that a setting may override. Sources, models and who sees pictures stay with the device's owner."""


def overridden(options: Options, values: Mapping[str, Any]) -> Options:
    """Return the options in force. The file's masks always stay, because they protect privacy.

    Raises:
        SettingKeysError: The values cannot be used. Only the masks are independent of the other keys.
    """
    dependent = values.keys() - {"masks"}
    if unknown := sorted(values.keys() - KEYS):
        raise SettingKeysError(
            f"a camera's setting has no key {unknown[0]:.40}; use {', '.join(KEYS)}", *dependent
        )
    try:
        parsed = read_options({"source": 0, **values}, Options, "docs/reference/keys.md#camera")
        changes = {key: getattr(parsed, key) for key in values}
        changes["masks"] = tuple(dict.fromkeys((*options.masks, *parsed.masks)))
        result = replace(options, **changes)
        check_geometry(result, is_floor_new="floor" in values or "lens" in values)
    except SensorError as error:
        problem = str(error).removeprefix("[sensor]: ").replace(" in [sensor]", "", 1)
        raise SettingKeysError(problem, *dependent) from None
    return result


def check_setting(values: Mapping[str, Any]) -> None:
    """Check a setting as far as that is possible without the camera's file. Raises SettingError."""
    overridden(Options(source=0), values)


def geometry_of(options: Options) -> Geometry:
    """Return the options that the page draws."""
    return Geometry(**{key: getattr(options, key) for key in Geometry.__struct_fields__})
