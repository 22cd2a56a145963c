"""Applies the settings that override device.toml, and knows which of the two is in force.

The file applies in place of the keys that cannot be used, as it would after a restart. One mistyped zone leaves the
other saved zones in force.
"""

from __future__ import annotations

import json
import shlex
from typing import TYPE_CHECKING, Any

from flockmq_agent.contract.errors import AgentError, SettingError, SettingKeysError
from flockmq_agent.core.interfaces.commissioning import CAMERA_PREFIX, is_override
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.interfaces.commissioning import ApplyOverride

logger = get_logger(__name__)


class Overrides:
    """The overrides of one device.

    Args:
        device: The device's id.
        followers: By the name of a setting: the function that applies it.
    """

    def __init__(self, device: str, followers: Mapping[str, ApplyOverride]) -> None:
        self._device = device
        self._followers = followers
        self._values: dict[str, Any] = {}
        self._confirmed: dict[str, bool] = {}
        self._applied: dict[str, Any] = {}
        self._refused: dict[str, str] = {}

    def take(self, name: str, value: Any, *, is_confirmed: bool = True) -> None:
        """Take the value that a setting has on this device; None if it has none."""
        is_same = value == self._values.get(name) and is_confirmed == self._confirmed.get(
            name, True
        )
        if is_same or not is_override(name):
            return
        self._values[name], self._confirmed[name] = value, is_confirmed
        self._refused.pop(name, None)
        while value is not None:  # each refusal removes at least one key
            try:
                self._apply(name, value)
                break
            except AgentError as error:
                self._refused.setdefault(name, str(error))
                value = _usable_rest(value, error)
        else:
            self._apply(name, None)
        self._applied[name] = value
        keys = ", ".join(self.in_force().get(name, ())) or "nothing"
        logger.info("%s: the setting %s overrides %s of device.toml", self._device, name, keys)

    def in_force(self) -> dict[str, list[str]]:
        """Return the keys that each setting overrides."""
        return {name: sorted(value) for name, value in self._applied.items() if value}

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each refused setting."""
        for name, why in self._refused.items():
            what, undo = f"the setting {name} is refused, so device.toml applies", "null"
            if applied := self._applied[name]:
                keys = [key for key in self._values[name] if key not in applied]
                what = f"a part of {what} for {', '.join(keys)}"
                undo = shlex.quote(json.dumps(dict.fromkeys(keys)))
            do = f"correct it, or use `flockmq setting set {name} {undo} --device {self._device}`"
            yield ProblemFinding("setting", what, why, do, about=name)

    def _apply(self, name: str, value: Any) -> None:
        if not isinstance(value, dict | None):
            raise SettingError("it is not a JSON object")
        if name in self._followers:
            self._followers[name](value or {})
        elif value:
            raise SettingError(f"{self._device} has no camera {name.removeprefix(CAMERA_PREFIX)}")


def _usable_rest(value: Any, error: AgentError) -> dict[str, Any] | None:
    """Return a value without its refused keys; None if it is refused as a whole."""
    if not isinstance(error, SettingKeysError) or value.keys().isdisjoint(error.keys):
        return None
    return {key: setting for key, setting in value.items() if key not in error.keys}
