"""Gives a command the results of its curve, whenever the floor's schedule calls for a decision."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq.features.hall.commands.settings import curve_of
from flockmq.features.hall.decision.curve import interpolate
from flockmq_agent.core.parts.events import Origin
from flockmq_agent.world.evidence.floor_basis import FloorBasis
from flockmq_agent.world.evidence.floor_trigger import FloorTrigger
from flockmq_agent.world.evidence.own_sources import OwnSensors, OwnSources

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.features.hall.commands.command import Command
    from flockmq_agent.world.reducer import World


class CurveRunner:
    """Connects one command with a curve to the world, and declares the ground that it needs.

    A curve requires its device's own observers, unless `watched` lets any observer cover its ground. It always requires
    its device's agents that report obstacles, since those cover no ground.
    """

    def __init__(
        self, command: Command, world: World, sensors: OwnSensors, blind_cameras: Mapping[str, str]
    ) -> None:
        self._own = OwnSources(
            sensors, world, blind_cameras, lambda _, ms: f"age_max_ms = {ms} in [[command]]"
        )
        self._command, self._world = command, world
        self._curve = curve_of(command.config)
        self.trigger = FloorTrigger(world, self.run_once)
        world.floor_state.needs.add(self._curve.need)

    def run_once(self) -> None:
        """Give the command the curve's value on the present floor."""
        world, curve, now_ns = self._world, self._curve, time.monotonic_ns()
        self._own.note_check(now_ns)
        world.expire_until(now_ns)
        basis = FloorBasis(
            world.floors(), world.device, world.floor_state.own_pose, now_ns, [curve.need]
        )
        if (input_value := curve.read(basis)) is None:
            why = basis.moments[curve.need].explain(curve.field)
            self._command.on_failure(f"the curve has no input: {why}")
        else:
            if self._command.settings.watched is None:
                deadlines = list(self._own.of_observers([curve.need], now_ns))
            else:
                deadlines = list(self._own.of_reporters())
            lacks = next((one.why for one in deadlines if one.has_passed(now_ns)), "")
            inputs = {curve.input_name: [float(input_value)]}
            origin = Origin(now_ns, now_ns, basis, lacks=lacks, inputs=inputs)
            self._command.on_value(interpolate(curve.points, input_value), origin)
        self.trigger.decided(basis)
