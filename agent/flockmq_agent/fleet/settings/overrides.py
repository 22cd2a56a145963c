"""Applies the settings that override device.toml, and knows which of the two is in force.

A setting that cannot be used is refused as a whole. The file then applies, as it would after a restart.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_agent.contract.errors import AgentError, SettingError
from flockmq_agent.core.interfaces.commissioning import CAMERA_PREFIX, is_override
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.interfaces.commissioning import ApplyOverride

__all__ = ["Overrides"]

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
        self._refused: dict[str, str] = {}

    def take(self, name: str, value: Any) -> None:
        """Take the value that a setting has on this device; None if it has none."""
        if not is_override(name) or value == self._values.get(name):
            return
        self._values[name] = value
        self._refused.pop(name, None)
        try:
            self._apply(name, value)
        except AgentError as error:
            self._refused[name] = str(error)
            self._apply(name, None)
        keys = ", ".join(self.in_force().get(name, ())) or "nothing"
        logger.info("%s: the setting %s overrides %s of device.toml", self._device, name, keys)

    def in_force(self) -> dict[str, list[str]]:
        """Return the keys that each setting overrides."""
        return {
            name: sorted(value)
            for name, value in self._values.items()
            if value and name not in self._refused
        }

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each refused setting."""
        for name, why in self._refused.items():
            what = f"the setting {name} is refused, so device.toml is in force"
            do = f"correct it, or use `flockmq setting set {name} null --device {self._device}`"
            yield ProblemFinding("setting", what, why, do, about=name)

    def _apply(self, name: str, value: Any) -> None:
        if not isinstance(value, dict | None):
            raise SettingError("it is not a JSON object")
        if name in self._followers:
            self._followers[name](value or {})
        elif value:
            raise SettingError(f"{self._device} has no camera {name.removeprefix(CAMERA_PREFIX)}")
