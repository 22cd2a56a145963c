"""Creates a device's sensors: those configured in device.toml, and the one passed by a Python program."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.errors import AgentError, ConfigError
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.config.own_sensors import frozen_ms_for, sensors_of_robot
from flockmq_agent.core.config.short_forms import is_camera
from flockmq_agent.core.interfaces.sensor import KnowsName, Sensor
from flockmq_agent.sensors.capabilities import KnowsFrame

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.sensors import SensorConfig

_REQUIRED_ATTRIBUTES: Final = ("observations", "ttl_ms")


def make_sensors(config: Config, sensor: Sensor | None) -> dict[str, Sensor]:
    """Create the sensors and return them by name. An unnamed sensor has the empty name.

    Raises:
        AgentError: A sensor cannot be used.
    """
    sensors: dict[str, Sensor] = {}
    for entry in config.sensors:
        try:
            created = call_factory(entry.factory, config.device, _options_of(entry, config), Sensor)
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
    return sensors


def _options_of(entry: SensorConfig, config: Config) -> dict[str, Any]:
    """Return a sensor's options. The camera of a robot may not repeat a frame for longer than it may be silent."""
    if is_camera(entry) and (sensors := sensors_of_robot(config)):
        return {"frozen_ms": frozen_ms_for(sensors, entry.name or UNNAMED)} | entry.options
    return entry.options
