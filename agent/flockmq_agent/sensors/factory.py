"""Creates a device's sensors: those configured in device.toml, and the one passed by a Python program."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import AgentError, ConfigError
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.images import images_of
from flockmq_agent.core.interfaces.sensor import KnowsName, Sensor
from flockmq_agent.optional_table import require_feature
from flockmq_agent.sensors.capabilities import KnowsFrame

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.core.config.device_config import Config

_REQUIRED_ATTRIBUTES: Final = ("observations", "ttl_ms")


def make_sensors(config: Config, sensor: Sensor | None) -> dict[str, Sensor]:
    """Create the sensors and return them by name. An unnamed sensor has the empty name.

    Raises:
        AgentError: A sensor cannot be used.
    """
    sensors: dict[str, Sensor] = {}
    for entry in config.sensors:
        try:
            created = call_factory(entry.factory, config.device, entry.options, Sensor)
        except AgentError as error:
            if not entry.name:
                raise
            raise type(error)(f"sensor {entry.name}: {error}") from error
        if isinstance(created, KnowsName):
            created.take_name(entry.name)
        if config.floor and isinstance(created, KnowsFrame):
            created.take_frame(config.floor.frame)
        sensors[entry.name] = created
    if sensor is not None:
        if isinstance(sensor, type) or not all(
            hasattr(sensor, attribute) for attribute in _REQUIRED_ATTRIBUTES
        ):
            raise ConfigError(
                f"sensor={sensor!r:.80} is not a sensor; pass an object with `observations` and `ttl_ms`"
            )
        if "" in sensors:
            raise ConfigError(
                "both sensor= and an unnamed [sensor] are given; name the [sensor], or remove one"
            )
        sensors[""] = sensor
    check_pictures(sensors)
    return sensors


def check_pictures(sensors: Mapping[str, object]) -> None:
    """Raise a `ConfigError` if a sensor offers pictures that this installation cannot serve."""
    if images_of(sensors):
        require_feature("cameras", "a sensor with images")
