"""Stands in for a rover's model: hands out the inputs of each run, and publishes an action as its result.

The triggers, the inputs, the checks of their ages and the result's message are the device's own.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, cast

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.local_topics import STOP_TOPIC
from flockmq_agent.core.config.own_sensors import sensors_of_model
from flockmq_agent.core.interfaces.backend import flatten_outputs
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import BatchEvent, PoseEvent, StopEvent, ValuesChangedEvent
from flockmq_agent.engine.limits import LoopLimits
from flockmq_agent.engine.results import InferenceResult, Withheld
from flockmq_agent.engine.tensors.named_arrays import NamedInputs, arrays_of
from flockmq_agent.fleet.stop_signal.part import REPEAT_S
from flockmq_agent.inference.consumers import Consumers
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.inference.local.built_in_inputs import BuiltInInputs
from flockmq_agent.inference.local.input_adapter import AdapterContext, Trigger
from flockmq_agent.inference.local.requirements import ModelRequirements
from flockmq_agent.inference.local.result_publisher import ResultPublisher
from flockmq_agent.inference.loop import InferenceLoop
from flockmq_agent.inference.result_topic import ResultTopic

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.core.interfaces.features import Features
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.engine.input_age import InputAge
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.inference.local.input_adapter import FilledInput
    from flockmq_agent.inference.loop import Decision

M = TypeVar("M")

_NOT_SIMULATED: Final = "link", "model-status", "hourly", "setting", "catch-up"
"""The roots of paths whose values come from parts that an episode lacks."""


class Run(NamedTuple):
    """A run of the model that waits for its outputs."""

    inputs: dict[str, Array]
    rows: Mapping[str, tuple[str | None, ...]]
    outputs: asyncio.Future[Mapping[str, Array] | None]
    """None gives the agent no result."""


class PolicyPart(Part):
    """The model of one rover. One that reads the map runs only for the rover's poses, and any other for each trigger.

    Args:
        context: The device.
        model: Has the inputs and outputs.
        on_run: Takes each run.

    Raises:
        ConfigError: The model has an input that an episode cannot provide.

    Attributes:
        problem: Why the last trigger has led to no run.
    """

    def __init__(
        self, context: PartContext, model: ModelInfo, on_run: Callable[[Run], None]
    ) -> None:
        config, local_device, world = context.config, context.local_device, context.world
        settings, floor = config.model, config.floor
        assert settings is not None, "the environment has checked it"
        self._node, self._model, self._on_run = context.node, model, on_run
        fields = field_inputs.make(local_device.device, settings.options)
        fields.limit_pauses(settings.state_age_max_ms)
        results = ResultTopic(local_device, settings.name, Consumers(config, settings.name))
        self._publisher = ResultPublisher(results, cast("Features", fields), world)
        self._loop = InferenceLoop[Trigger](
            self,
            self._fill,
            self._publish,
            on_failure=self._note_problem,
            limits=LoopLimits(
                deadline_ms=settings.deadline_ms, state_age_max_ms=settings.state_age_max_ms
            ),
        )
        pose_topic = floor.pose_topic(config.site, config.device) if floor else ""
        self._inputs = BuiltInInputs(
            AdapterContext(
                local_device, world, results.topic, pose_topic, self._submit, self._note_problem,
                lambda _: None, lambda _: None,
            ),
            fields,
        )  # fmt: skip
        self._inputs.use(model)
        self._requirements = ModelRequirements(
            settings, floor.frame if floor else None, sensors_of_model(config), world, {}, self._inputs,
            lambda: True, context.parts.emit,
        )  # fmt: skip
        self._awaits_pose = self._follows_poses = bool(pose_topic and fields.floor)
        self._has_queue = bool(settings.queue or fields.has_step or model.streams)
        if unknown := [
            path for path in (*fields.paths, *fields.fleet_paths) if path.kind in _NOT_SIMULATED
        ]:
            raise ConfigError(
                f"training does not simulate {unknown[0]}; use a version without that input"
            )
        self._filled: FilledInput
        self._stop_reasons: dict[str, str] = {}
        self.problem = self._inputs.misconfigured or (
            "its agent reports no pose" if self._follows_poses else "none of its inputs has arrived"
        )

    def listens(self) -> Listeners:
        return {
            BatchEvent: self._inputs.hear,
            PoseEvent: self._on_pose,
            ValuesChangedEvent: lambda _: self._inputs.on_values_changed(),
            StopEvent: self._on_stop,
        }

    def reads(self, topic: str) -> bool:
        return self._inputs.reads(topic)

    def runs(self) -> PartTasks:
        runs = {"model": self._loop.run, "requirements": self._requirements.run}
        runs["stop signal"] = self._repeat_stop_signal
        return runs if self._follows_poses else runs | {"timer": self._inputs.run}

    def needs_each(self, topic: str) -> bool:
        """Return whether a device would run the model for each single message on a topic."""
        return self._has_queue and self._inputs.is_triggered_by(topic)

    def check_pace(self) -> None:
        """Raise `ConfigError` if a model that needs every reading has missed one."""
        if self._has_queue and self._loop.counters.superseded:
            raise ConfigError(
                "the model must run for each reading or window, but training runs it once for each step of the agent; "
                "report one reading, or one window's samples, in each step"
            )

    async def infer_filled(self, fill: Callable[[Any], M]) -> tuple[M, InferenceResult]:
        """Run the model for the inference loop; see `LoopClient`."""
        model, into = self._model, NamedInputs(self._model.inputs)
        filled = fill(into)
        arrays = zip(model.inputs, arrays_of(into, model.inputs), strict=True)
        inputs = {tensor.name: array.copy() for tensor, array in arrays}
        self._on_run(run := Run(inputs, self._filled.rows, asyncio.Future()))
        if (outputs := await run.outputs) is None:
            raise Withheld("the policy has given no action")
        flat = flatten_outputs(list(outputs.values()), model.outputs)
        return filled, InferenceResult(flat, 0, model, None, outputs)

    def _on_pose(self, pose: PoseEvent) -> None:
        self._awaits_pose = False
        self._inputs.on_pose(pose.payload)
        self._awaits_pose = self._follows_poses

    def _submit(self, trigger: Trigger) -> None:
        if not self._awaits_pose:
            self._loop.submit_nowait(trigger)

    def _fill(self, trigger: Trigger, into: NamedInputs) -> InputAge:
        filled = self._inputs.fill_for_run(trigger, into, self._model)
        self._filled = self._requirements.checked(filled)
        return self._filled.age

    def _publish(self, decision: Decision[Trigger]) -> None:
        filled = self._filled
        self._publisher.publish(decision, "policy", None, filled.reading_id, filled.rows)

    def _note_problem(self, problem: str) -> None:
        self.problem = problem

    def _on_stop(self, stop: StopEvent) -> None:
        self._stop_reasons = {stop.cause: stop.why} if stop.why else {}
        self._publish_stop_signal()

    async def _repeat_stop_signal(self) -> None:
        while True:
            self._publish_stop_signal()
            await asyncio.sleep(REPEAT_S)

    def _publish_stop_signal(self) -> None:
        self._node.publish_nowait(STOP_TOPIC, json.dumps(self._stop_reasons), retained=True)
