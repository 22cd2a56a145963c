"""Gives a command the results of its curve, whenever a model of the floor would run."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.actions.commands.curve import Curve, NoInputError
from flockmq_agent.core.parts.events import Origin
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
            value = self.curve.result(basis)
        except NoInputError as error:
            self._command.fall_back(f"the curve has no input: {error}")
        else:
            inputs = {self.curve.input_name: [self.curve.input_value]}
            self._command.on_value(value, Origin(now_ns, now_ns, basis, inputs=inputs))
        self.trigger.decided(basis)
