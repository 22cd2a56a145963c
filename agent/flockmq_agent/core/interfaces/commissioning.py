"""The settings that override keys of one device's device.toml: the zones of its floor, and its cameras' geometry."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from flockmq_agent.contract.text.names import UNNAMED

__all__ = ["CAMERA_PREFIX", "ZONES_SETTING", "ApplyOverride", "camera_setting", "is_override"]

ZONES_SETTING: Final = "flockmq-zones"
CAMERA_PREFIX: Final = "flockmq-camera-"

ApplyOverride: TypeAlias = Callable[[Mapping[str, Any]], None]
"""Puts a setting's keys in place of the file's; all other keys return to the file's values. If the values cannot be
used, it changes nothing and raises an `AgentError`, or a `SettingKeysError` if the other keys may apply."""


def camera_setting(sensor: str) -> str:
    """Return the name of a camera's setting."""
    return f"{CAMERA_PREFIX}{sensor or UNNAMED}"


def is_override(name: str) -> bool:
    """Return whether the setting of this name overrides device.toml."""
    return name == ZONES_SETTING or name.startswith(CAMERA_PREFIX)
