"""Finds out from a device's settings what its model reads from the map."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.world.floor.ground import Need


def floor_needs(config: Config) -> Sequence[Need]:
    """Return what the model's built-in inputs take from the floor."""
    if config.model is None:
        return ()
    from flockmq_agent.inference.local import field_inputs  # noqa: PLC0415 - it loads numpy

    try:
        floor = field_inputs.make(config.device, config.model.options).floor
    except ConfigError:
        return ()  # these are the user's own features, or the check of the features names the error
    return floor.needs if floor else ()
