"""Creates the sensors of a device: those of device.toml, and that of the program."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import AgentError, ConfigError
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.sensor import KnowsName, Sensor

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config

__all__ = ["make_sensors"]

_SENSOR_HAS: Final = ("observations", "ttl_ms")


def make_sensors(config: Config, sensor: Sensor | None) -> dict[str, Sensor]:
    """Create the sensors, by name; that of one without a name is empty.

    Raises:
        AgentError: One of them cannot be used.
    """
    sensors: dict[str, Sensor] = {}
    for each in config.sensors:
        try:
            made = call_factory(each.factory, config.device, each.options, Sensor)
        except AgentError as error:
            if not each.name:
                raise
            raise type(error)(f"sensor {each.name}: {error}") from error
        if isinstance(made, KnowsName):
            made.take_name(each.name)
        sensors[each.name] = made
    if sensor is not None:
        if isinstance(sensor, type) or not all(hasattr(sensor, each) for each in _SENSOR_HAS):
            raise ConfigError(
                f"sensor={sensor!r:.80} is no sensor; pass an object with `observations` and `ttl_ms`"
            )
        if "" in sensors:
            raise ConfigError("there are a sensor= and a [sensor]; name the latter, or remove one")
        sensors[""] = sensor
    return sensors
