"""The names under which device.toml selects the features' sensors and model inputs.

These names were released before their modules moved, and stored hashes of the configuration cover them, so they stay.
"""

from typing import Final

CAMERA_FACTORY: Final = "flockmq_agent.sensors.camera.sensor:make"
MQTT_FACTORY: Final = "flockmq_agent.sensors.mqtt.sensor:make"

_MODULES: Final = {
    "flockmq_agent.sensors.camera.sensor": "flockmq.features.cameras.sensor",
    "flockmq_agent.sensors.mqtt.sensor": "flockmq.features.mqtt_sensors.sensor",
    "flockmq_agent.apps.traffic.sensor": "flockmq.features.junctions.sensor",
    "flockmq_agent.apps.traffic.forecast": "flockmq.features.junctions.forecast",
    "flockmq_agent.optional.cameras.sensor": "flockmq.features.cameras.sensor",
    "flockmq_agent.optional.junctions.sensor": "flockmq.features.junctions.sensor",
    "flockmq_agent.optional.junctions.forecast": "flockmq.features.junctions.forecast",
}


def current_name(factory: str) -> str:
    """Return a factory's `module:callable`, or its module alone, with the name that the module has today."""
    module, colon, function = factory.partition(":")
    return f"{_MODULES.get(module, module)}{colon}{function}"
