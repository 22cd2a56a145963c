"""Checks `requires` of `[model]`, so that a device whose own sensors fail does not rely on those of others."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.core.config.tables.requires import required_names
from flockmq_agent.world.values.floor_basis import FloorBasis
from flockmq_agent.world.values.required_sources import Requires

if TYPE_CHECKING:
    from flockmq_agent.core.config.tables.models import ModelConfig
    from flockmq_agent.inference.local.input_adapter import FilledInput
    from flockmq_agent.world.floor.ground import Need
    from flockmq_agent.world.reducer import World


class ModelRequirements:
    """The observers and readings that the device's own model requires. `frame` is that of the device's `[floor]`."""

    def __init__(self, config: ModelConfig, frame: str | None, world: World) -> None:
        self._world = world
        self._names = required_names(config.requires, world.device)
        self._requires = Requires(self._names, config.state_age_max_ms, frame, world)
        self._needs: tuple[Need, ...] = ()
        """What the last input has read from the floor."""

    def checked(self, filled: FilledInput) -> FilledInput:
        """Return an input, marked as incomplete if a required source is missing from it."""
        if not self._names:
            return filled
        self._needs = tuple(filled.basis.moments) if filled.basis else ()
        lacks = self._missing_from(filled.basis) if filled.basis else self.missing()
        return filled._replace(age=filled.age._replace(lacks=lacks)) if lacks else filled

    def missing(self) -> str:
        """Describe the first required source that is missing now; empty if there is none."""
        if not self._names:
            return ""
        world, now_ns = self._world, time.monotonic_ns()
        own = world.floor_state.own_pose
        return self._missing_from(
            FloorBasis(world.floors(), world.device, own, now_ns, self._needs)
        )

    def _missing_from(self, basis: FloorBasis) -> str:
        for deadline in self._requires.sources(basis, basis.at_ns).deadlines:
            if deadline.has_passed(basis.at_ns):
                return f"`requires` is not met: {deadline.why}"
        return ""
