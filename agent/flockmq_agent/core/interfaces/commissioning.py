"""The settings that flockmq itself reads: the site's halls and stop, and one device's zones and cameras' geometry."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from flockmq_agent.contract.payloads.hall import HALL_PREFIX
from flockmq_agent.contract.text.names import UNNAMED

STOP_SETTING: Final = "flockmq-stop"
STOP_ORDER: Final = "flockmq-stop-order"
"""The last level of the topics that retain each stop and `go` by itself."""
ZONES_SETTING: Final = "flockmq-zones"
CAMERA_PREFIX: Final = "flockmq-camera-"
OWN_SETTINGS: Final = f"{HALL_PREFIX}FRAME, {STOP_SETTING}, {ZONES_SETTING} and {CAMERA_PREFIX}NAME"

ApplyOverride: TypeAlias = Callable[[Mapping[str, Any]], None]
"""Puts a setting's keys in place of the file's; all other keys return to the file's values. If the values cannot be
used, it changes nothing and raises an `AgentError`, or a `SettingKeysError` if the other keys may apply."""


def camera_setting(sensor: str) -> str:
    """Return the name of a camera's setting."""
    return f"{CAMERA_PREFIX}{sensor or UNNAMED}"


def is_override(name: str) -> bool:
    """Return whether the setting of this name overrides the device.toml of one device."""
    return name == ZONES_SETTING or name.startswith(CAMERA_PREFIX)


def is_hall(name: str) -> bool:
    """Return whether the setting of this name holds a hall."""
    return name.startswith(HALL_PREFIX)


def is_saved_work(name: str) -> bool:
    """Return whether a setting outlasts the revocation of its operator, since its end could start a machine."""
    return is_override(name) or is_hall(name) or name == STOP_SETTING


def is_unknown(name: str) -> bool:
    """Return whether a setting is named like one of flockmq's own, and is none."""
    return name.startswith("flockmq-") and not is_saved_work(name)
