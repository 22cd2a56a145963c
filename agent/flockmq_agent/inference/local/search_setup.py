"""Starts the search that a model's inputs with `unsearched_s` need, on a device or in the replay of its recording."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.payloads.floor import SEARCH_KINDS_MAX, kind_name
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.inference.local.floor_inputs import NearestObjects
from flockmq_agent.world.search.search import Search

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.world.floor.state import FloorState


def start_search(config: Config, state: FloorState) -> Search:
    """Let a search follow the floors of a device whose model `searches`. Raises ConfigError."""
    assert config.model is not None
    if config.floor is None or not config.floor.pose:
        raise ConfigError("[model]: an input with unsearched_s needs pose in [floor]; add it")
    remembered = frozenset(map(kind_name, config.floor.remember))
    sources = [
        source
        for sources in field_inputs.make(config.device, config.model.options).configured.values()
        for source in sources
        if isinstance(source, NearestObjects) and source.unsearched_s
    ]
    kinds, *others = {source.kinds or remembered for source in sources}
    if others:
        raise ConfigError(
            "[model]: a device searches for one set of classes; give all inputs with unsearched_s the same kinds"
        )
    if len(kinds) > SEARCH_KINDS_MAX:
        raise ConfigError(
            f"[model]: a search has at most {SEARCH_KINDS_MAX} classes; list some in kinds beside unsearched_s"
        )
    return Search(state, config.device, kinds, max(source.unsearched_s for source in sources))
