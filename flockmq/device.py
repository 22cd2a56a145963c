"""`Device`: the built-in agent's device, with the parts of all features. `flockmq_agent/device.py` has its methods."""

from typing import Final

from flockmq.features.part_table import FEATURE_PARTS
from flockmq_agent.device import BaseDevice
from flockmq_agent.part_table import OWN_PARTS

__all__ = ["PARTS", "Device"]

PARTS: Final = tuple(part for own in OWN_PARTS for part in (own, *FEATURE_PARTS.get(own.name, ())))
"""All parts that a device can have, in start order."""


class Device(BaseDevice):
    """A device of the fleet, as run by `flockmq run`.

    Use it as `async with`, or call `start` and `stop`.

    Args:
        config: The path of a device.toml, the same tables as a dictionary, or the result of `load_config`.
        observer: Receives the device's events, for fault injection and measurements.
        sensor: A sensor provided by this program, in addition to the sensors that `config` lists.

    Raises:
        AgentError: The configured sensor, features or models cannot be used.
        FlockmqError: The state folder, the device's identity, its users file or a hub's key cannot be used.
    """

    _part_table = PARTS
