"""Features for a model that compares parking lots, for devices with `parking_sensor`.

    [model]
    name = "occupancy"
    features = "flockmq.examples.occupancy_features:make"

The model takes float32 of shape (1, 4): the share of taken places in this lot, the mean share in the other lots, the
number of other lots, and the number of full rows in all lots.
"""

from collections.abc import Mapping
from typing import Any

from flockmq import Observation, Snapshot
from flockmq_agent.core.interfaces.backend import FloatArray

PLACES = 4 * 16


class OccupancyFeatures:
    """Compares this lot with the mean of the others."""

    horizon_s = 0.0

    def __init__(self) -> None:
        self._values = (0.0, 0.0, 0.0, 0.0)

    def note(self, observation: Observation, world: Snapshot) -> None:
        """Compute the features from an observation and the world at that moment."""
        own = sum(observation.reading.standing) / PLACES
        heard = [
            sum(reading.message["standing"]) / PLACES
            for (device, _), reading in world.all_readings.items()
            if device != world.device and "standing" in reading.message
        ]
        others = sum(heard) / len(heard) if heard else own
        self._values = (own, others, float(len(heard)), float(len(world.obstacles)))

    def fill(self, into: FloatArray) -> None:
        """Overwrite all of the model's input, just before the model runs."""
        if into.shape != (1, 4):
            raise ValueError(f"these features fill an input of shape (1, 4), not {into.shape}")
        into[0] = self._values

    def state_age_ns(self) -> int:
        """Return 0: the age of the other lots' values does not matter here."""
        return 0


def make(device: str, options: Mapping[str, Any]) -> OccupancyFeatures:
    """Return the features that `features` in device.toml names."""
    del device
    return OccupancyFeatures(**options)
