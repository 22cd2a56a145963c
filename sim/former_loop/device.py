"""One run of a device: the product's own parts on a stand-in node, with a function as the model."""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_agent.actions.commands.part import CommandsPart
from flockmq_agent.actions.lost_objects.part import LostObjectsPart
from flockmq_agent.actions.rules.part import RulesPart
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.context import PartContext
from flockmq_agent.core.parts.events import BatchEvent, NoResultEvent, ResultEvent
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_agent.core.parts.protocols import OverridesConfig, RunsModel
from flockmq_agent.core.parts.supervisor import PartSupervisor
from flockmq_agent.device import PARTS
from flockmq_agent.fleet.interest.part import InterestPart
from flockmq_agent.inference.engine.results import InputRefused
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.sensors.floor.observer import FloorObserver
from flockmq_agent.sensors.floor.part import FloorPart
from flockmq_agent.sensors.floor.scans import ScanSensor
from flockmq_agent.world.reducer import World
from flockmq_agent.world.values.floor_trigger import FloorTrigger
from sim.former_loop.clock import now_s
from sim.former_loop.settings import SENSOR, speed_for

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.world.values.floor_basis import FloorBasis
    from sim.former_loop.mesh import StandInNode
    from sim.former_loop.plan import Plan
    from sim.former_loop.robot import Robot

__all__ = ["LoopDevice"]

REAL_PARTS: Final = {
    part.__name__: part
    for part in (CommandsPart, LostObjectsPart, RulesPart, FloorPart, InterestPart)
}
OUTPUTS: Final = (TensorInfo((1, 1), "float32", name="speed"),)


class LoopDevice:
    """The world, the parts and the observer of a device, from one start to its end."""

    def __init__(self, plan: Plan, config: Config, node: StandInNode, robot: Robot | None) -> None:
        self.config, self.node = config, node
        self.world = world = World(config.site, config.device)
        self.parts = parts = PartSupervisor(world)
        stand_in: Any = node
        here = LocalDevice(stand_in, config.site)
        context = PartContext(config, stand_in, world, here, stand_in, None, {}, None, parts)
        parts.add("settings", _NoSettings())
        for name, import_path, is_needed in PARTS:
            if name == "inference" and robot and is_needed(context):
                parts.add(name, _FunctionModel(context, plan, robot, node))
            elif (part := REAL_PARTS.get(import_path.partition(":")[2])) and is_needed(context):
                parts.add(name, made := part(context))
                if robot and isinstance(made, CommandsPart) and made._curves:
                    _record_results(made._curves[0].curve, robot, node)
        poses = parts.require(FloorPart).poses
        self.observer = FloorObserver(context, SENSOR, ScanSensor.ttl_ms, poses, lambda *_: None)
        node.deliver, node.reads = parts.deliver, parts.reads

    def kill(self) -> None:
        """End the device without a last message."""
        self.node.close()
        for name in self.parts._guards:
            self.parts.cancel(name)


def _record_results(curve: Any, robot: Robot, node: StandInNode) -> None:
    """Let the checks see each result of the product's curve, as they see those of a model."""
    result, need = curve.result, curve.need

    def recorded(basis: FloorBasis) -> float:
        speed: float = result(basis)
        near = next(basis.moments[need].nearby(need.kinds, need.where), None)
        # The checks find a result by its time, and a curve can give several in one instant.
        node.decided_s = max(now_s(), math.nextafter(node.decided_s or -math.inf, math.inf))
        robot.note_result(node.decided_s, speed, [(near.ahead_m, near.left_m)] if near else [])
        return speed

    curve.result = recorded


class _NoSettings(Part, OverridesConfig):
    """Stands in for the settings part."""

    def follow(self, *_: object) -> None:
        """Do nothing, since no operator changes the simulated hall."""


class _FunctionModel(Part, RunsModel):
    """Stands in for the inference part: runs `speed_for` on the product's inputs, with its trigger."""

    def __init__(self, context: PartContext, plan: Plan, robot: Robot, node: StandInNode) -> None:
        assert context.config.model is not None
        self._world, self._emit = context.world, context.parts.emit
        self._plan, self._robot, self._node = plan, robot, node
        self._fields = field_inputs.make(node.device, context.config.model.options)
        self._fields.fit([TensorInfo((robot.plan.rows, 3), "float32", name="near")])
        self._fields.look(self._world, time.monotonic_ns())
        self._changed = asyncio.Event()
        self._trigger = FloorTrigger(self._world, self._changed.set)

    def require_outputs(self, _: object) -> None:
        """Do nothing, since the function has the output that commands need."""

    def listens(self) -> Listeners:
        return {BatchEvent: self._on_batch}

    def runs(self) -> PartTasks:
        return {"model": self._keep_deciding, "trigger": self._trigger.run}

    def _on_batch(self, _: BatchEvent) -> None:
        self._trigger.hear()

    async def _keep_deciding(self) -> None:
        await asyncio.sleep(-now_s())
        while True:
            self._changed.clear()
            try:
                await self._decide()
            except InputRefused as refusal:
                self._emit(NoResultEvent(refusal.reason))
            await self._changed.wait()

    async def _decide(self) -> None:
        fields, robot, at_s, at_ns = self._fields, self._robot, now_s(), time.monotonic_ns()
        assert fields.floor is not None
        fields.look(self._world, at_ns)
        self._trigger.decided(basis := fields.floor.basis())
        rows = fields.inputs()["near"].tolist()
        hang = self._plan.fault("model-hang", robot.name, at_s)
        await asyncio.sleep(robot.plan.inference_s + (hang.to_s - at_s if hang else 0))
        if error := self._plan.fault("model-error", robot.name, at_s):
            if error.severity < 0.5:
                raise InputRefused("the inference failed")
            speed = math.nan
        else:
            near = [(x, y) for x, y, is_present in rows if is_present]
            speed = speed_for(min((math.hypot(*each) for each in near), default=math.inf))
            robot.note_result(at_s, speed, near)
            if now_s() - at_s < robot.plan.age_max_s:  # a command need not use a later result
                self._node.decided_s = at_s
        self._emit(ResultEvent(OUTPUTS, np.array([speed], np.float32), {}, at_ns, at_ns, basis))
