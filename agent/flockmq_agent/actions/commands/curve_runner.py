"""Gives a command the results of its curve, whenever a model of the floor would run."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.actions.commands.command import Origin
from flockmq_agent.actions.commands.curve import Curve, NoInputError
from flockmq_agent.world.values.floor_trigger import FloorTrigger

if TYPE_CHECKING:
    from flockmq_agent.actions.commands.command import Command
    from flockmq_agent.world.reducer import World

__all__ = ["CurveRunner"]


class CurveRunner:
    """Connects one command with a curve to the world, and declares the ground that it needs."""

    def __init__(self, command: Command, world: World) -> None:
        self._command, self._world = command, world
        self.curve = Curve(command.config)
        self.trigger = FloorTrigger(world, self._decide)
        world.floor_state.needs.add(self.curve.need)

    def _decide(self) -> None:
        now_ns = time.monotonic_ns()
        basis = self.curve.look(self._world, now_ns)
        try:
            self._command.on_value(self.curve.result(basis), Origin(now_ns, now_ns, basis))
        except NoInputError as error:
            self._command.fall_back(f"the curve has no input: {error}")
        self.trigger.decided(basis)
