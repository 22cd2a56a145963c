"""Runs a device's own model on its readings, and publishes the results.

This module connects the features, the inference loop, the worker and the model follower, which tracks and rolls out
versions. If there is no runtime or the worker does not start, the device produces no results, reports the reason and
retries later. If a bug ends the loop or the follower, the other is stopped too, and both start again as after a restart
of the device (`parts/supervisor.py`).
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.messages import Inference
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.features import (
    INSTEAD,
    Features,
    FitsModel,
    FollowsValues,
    GivesInputs,
    HearsMessages,
    InputOrigin,
    Judge,
    MeasuresOutcome,
    UsesOtherSites,
)
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import (
    DecisionEvent,
    ForecastScoredEvent,
    NoResultEvent,
    ResultEvent,
)
from flockmq_agent.core.reports.fields import ModelState, WorkerStatus
from flockmq_agent.inference.engine.edge_tpu.ownership import Priority
from flockmq_agent.inference.engine.edge_tpu.runner import EdgeTpuWish
from flockmq_agent.inference.engine.failover_client import FailoverClient
from flockmq_agent.inference.engine.limits import InferenceLimits, LoopLimits
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.results import InputRefused
from flockmq_agent.inference.engine.runtimes.edgetpu import LIBRARY
from flockmq_agent.inference.engine.tensors.named_arrays import NamedInputs, arrays_of
from flockmq_agent.inference.engine.tensors.outputs import named_outputs, published_outputs
from flockmq_agent.inference.local.field_inputs import ValueFields
from flockmq_agent.inference.local.forecast_errors import VersionErrors
from flockmq_agent.inference.loop import Decision, InferenceLoop, InputAge, NamedInputAdapter
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.runtime import get_logger, reason_of, run_to_completion, traceback_of
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.core.config.tables.models import LearnConfig, ModelConfig
    from flockmq_agent.core.config.tables.offload import AskConfig
    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.core.parts.events import BatchEvent
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.engine.results import ModelInfo
    from flockmq_agent.inference.learning.learner import Learner
    from flockmq_agent.inference.models.manager import DeviceModels
    from flockmq_agent.inference.offload.client import OffloadingClient
    from flockmq_agent.inference.offload.service import OffloadManager
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.values.paths import ValuePath

__all__ = ["OwnModel"]

logger = get_logger(__name__)

NEEDS_NAMES: Final = "the model takes text, so the features need inputs() instead of fill()"
LOGGED_MAX: Final = 8
"""Maximum number of distinct feature errors that are logged. An error that quotes a value differs for each reading. An
estimate."""
FLOOR_PERIOD_NS: Final = 100_000_000
"""Longest time between two runs of a model with floor inputs, which change without messages as objects move on."""
PUBLISHED_WITHIN_S: Final = 10.0
"""Time after start-up by which a device with a neighbour knows the published version."""


class _AcceptedObservation(NamedTuple):
    """An observation that the features have accepted."""

    observation: Observation
    outcome: Sequence[float] | None
    """The ground truth: measured values of the quantities that the model forecasts, if the features provide them."""


class OwnModel:
    """The model that `[model]` configures, with its features, inference loop and worker.

    Args:
        here: This device.
        config: `[model]` of device.toml.
        world: The device's world, for the features.
        models: Provides the model's versions.
        emit: Emits events to other parts.

    Raises:
        AgentError: The configured features or models cannot be used.
    """

    def __init__(
        self,
        here: LocalDevice,
        config: ModelConfig,
        world: World,
        models: DeviceModels,
        emit: Callable[[object], None],
    ) -> None:
        self._here = here
        self._device = device = here.device
        self._library = models.library
        self._name = config.name
        self._world = world
        self._emit = emit
        self._features: Features = call_factory(
            config.features, device, config.options, Features, INSTEAD
        )
        features: Any = self._features
        # Features written for earlier releases may use the newer method names for something else, but they all have
        # `fill`.
        self._by_name: GivesInputs | None = None if hasattr(features, "fill") else features
        """The features, if they provide named inputs."""
        self._fitting_features: FitsModel | None = (
            features if isinstance(features, FitsModel) else None
        )
        """The features, if they adapt to the model's input tensors."""
        follows = self._by_name is not None and isinstance(features, FollowsValues)
        self.paths: Sequence[ValuePath] = features.paths if follows else ()
        """Paths whose updates trigger the model."""
        self._fields = features if isinstance(features, ValueFields) else None
        """The features, if they are the built-in ones."""
        self._floor = None if self._fields is None else self._fields.floor
        self.follows_world = bool(self.paths) or self._floor is not None
        """Whether changes of the world trigger the model, rather than this device's sensor."""
        self._floors: object = None
        """The floors that last triggered the model. The world hands out the same object until they change."""
        self._triggered_ns = self._scan_ns = 0
        """When the model was last triggered by the world, and the newest scan that it has been given."""
        self._message_features: HearsMessages | None = (
            features if follows and isinstance(features, HearsMessages) else None
        )
        """The features, if they need every message and not only the latest values."""
        self.elsewhere: Sequence[str] = (
            features.topics_of_other_sites if isinstance(features, UsesOtherSites) else ()
        )
        """Topics of readings at other sites that the features use."""
        self._client = FailoverClient(
            InferenceLimits(),
            num_threads=config.threads,
            edge_tpu=_edge_tpu(config),
        )
        self._limits = LoopLimits(
            deadline_ms=config.deadline_ms, state_age_max_ms=config.state_age_max_ms
        )
        self._loop = self._make_loop(self._client)
        self._judge = Judge(self._features.horizon_s)
        self._has_noted = False
        """Whether the features have accepted an observation."""
        self._has_ignored = False
        """Whether the features have ignored an observation."""
        self._features_problem = ""
        """The last error of the features."""
        self._logged: set[str] = set()
        """Errors of the features that were already logged."""
        self._forecast: tuple[float, ...] = ()
        self._left_out: list[str] = []
        """Names of outputs that are too large to be published."""
        filters = dict.fromkeys(path.topic_filter(here.site) for path in self.paths)
        self._input_matchers = [topic_names.topic_matcher(each) for each in filters]
        """Matchers for the topics that carry the model's input values."""
        self._results_topic = topic_names.inference_topic(
            site=here.site, device=device, name=self._name
        )
        """The topic on which results are published."""
        self._filled_ns = 0
        """When the input of the running inference was filled."""
        self.describe_output_misfit: Callable[[Sequence[TensorInfo]], str] = lambda _: ""
        """Returns why the device cannot use a model with these outputs; empty if it can."""
        self.follower = models.follow(
            self._client, self._name, describe_misfit=self._describe_misfit, main=True
        )
        """Tracks the published version of the model and rolls it out."""
        self._errors: VersionErrors | None = None
        """Forecast errors of each version, if the features provide ground truth."""
        if isinstance(features, MeasuresOutcome):
            by_name = self._by_name is not None
            self._errors = VersionErrors(
                self._features.horizon_s, by_name=by_name, follower=self.follower
            )
            self.follower.report_errors(self._errors.means)
        self.learner: Learner | None = None
        """The label learner, if `[learn]` is configured."""
        self._ended = ""
        """The unexpected exception that stopped inference; empty once inference has restarted."""

    def learn(self, config: LearnConfig, folder: Path) -> Learner:
        """Enable label learning."""
        from flockmq_agent.inference.learning.learner import Learner  # noqa: PLC0415 - few devices need it

        self.learner = Learner(
            config,
            folder,
            self._name,
            self._client,
            self.follower,
            self._library,
            self._here,
            self._world,
        )
        return self.learner

    def enable_offloading(self, shared: OffloadManager, ask: AskConfig) -> None:
        """Route this model's inferences through the offloading plan that `[ask]` selects."""
        client = shared.client(ask, self._client, self._describe, self._features)
        self._loop = self._make_loop(client)

    def _make_loop(
        self, client: FailoverClient | OffloadingClient
    ) -> InferenceLoop[_AcceptedObservation]:
        is_named = self._by_name is not None
        return InferenceLoop(
            NamedInputAdapter(client) if is_named else client,
            self._fill_named if is_named else self._fill,
            self._on_decision,
            on_failure=lambda reason: self._emit(NoResultEvent(reason)),
            limits=self._limits,
        )

    async def run(self) -> None:
        """Track the fleet's current version of the model and make forecasts, until cancelled."""
        await self._client.start_with_retries(f"{self._device}: no inference for now")
        self._ended = ""
        try:
            async with asyncio.TaskGroup() as parts:
                parts.create_task(self.follower.run())
                parts.create_task(self._loop.run())
                parts.create_task(self._warn_if_unpublished())
                if self._floor is not None:
                    parts.create_task(self._keep_deciding())
                if self._errors is not None:
                    parts.create_task(self._errors.run())
                if self.learner is not None:
                    parts.create_task(self.learner.run())
        except ExceptionGroup as defects:
            self._ended = reason_of(defects.exceptions[0])
            reason = f"inference has ended because of a bug: {self._ended}"
            self._emit(NoResultEvent(reason))
            self.follower.publish_stopped(reason)
            await run_to_completion(self._client.stop())
            raise

    async def _keep_deciding(self) -> None:
        """Trigger the model whenever nothing else has for `FLOOR_PERIOD_NS`."""
        while True:
            if time.monotonic_ns() - self._triggered_ns >= FLOOR_PERIOD_NS - 2_000_000:
                self._trigger()  # the margin allows for timers, which are rounded to milliseconds
            await asyncio.sleep((self._triggered_ns + FLOOR_PERIOD_NS - time.monotonic_ns()) / 1e9)

    def _trigger(self) -> None:
        self._triggered_ns = now_ns = time.monotonic_ns()
        if self._client.in_use is not None:
            self._loop.submit_nowait(_AcceptedObservation(Observation(now_ns, None), None))

    async def _warn_if_unpublished(self) -> None:
        """Log a warning if the fleet has no version of the model; packing one does not publish it."""
        await asyncio.sleep(PUBLISHED_WITHIN_S)
        if self.follower.status is None and self.follower.active is None:
            logger.warning(
                "%s: no version of %s is published, so the model does not run; `flockmq model publish FOLDER` "
                "publishes a version that `flockmq model pack` has created",
                self._device,
                self._name,
            )

    async def stop(self) -> None:
        """Stop the worker; cancel `run` first."""
        await self._client.stop()

    def hear(self, batch: BatchEvent) -> None:
        """Run the model if a batch that the world has applied changes the floor, or a value at `paths`."""
        if self._floor is not None and (floors := self._world.floors()) is not self._floors:
            self._floors = floors
            self._trigger()
        if not self.paths:
            return
        messages = [
            message
            for message, outcome in zip(batch.messages, batch.outcomes, strict=True)
            if outcome is Outcome.APPLIED
            and any(matches(message.topic) for matches in self._input_matchers)
        ]
        if not messages:
            return
        # The model's own results must not trigger it, or it would run in an endless loop.
        runs = any(message.topic != self._results_topic for message in messages)
        if self._message_features is not None:
            try:
                runs = self._message_features.hear(messages, self._world.snapshot()) and runs
            except Exception as error:  # noqa: BLE001 - users' features may raise anything
                self._loop.refuse_nowait(self._features_failed(error))
                return
        if runs:
            self._trigger()

    def observe(self, observation: Observation) -> None:
        """Pass an observation to the features, score an earlier forecast against it, and request a new forecast."""
        if self.follows_world:
            return
        try:
            if self._features.note(observation, self._world.snapshot()) is False:
                self._has_ignored = True
                return
            self._has_noted = True
            outcome = None
            if isinstance(self._features, MeasuresOutcome):
                measured: Any = self._features.outcome(observation)
                if measured is not None:  # a number, a list or an array
                    outcome = np.ravel(measured).astype(float).tolist()
        except Exception as error:  # noqa: BLE001 - a failure must not stop the sensor
            self._loop.refuse_nowait(self._features_failed(error))
            return
        if outcome is not None:
            judged = self._judge.came(_second(observation), outcome)
            if judged is not None:
                self._emit(ForecastScoredEvent(*judged))
            if self._errors is not None:
                self._errors.came(_second(observation), outcome)
        if self._client.in_use is not None:
            self._loop.submit_nowait(_AcceptedObservation(observation, outcome))

    def _features_failed(self, error: Exception) -> str:
        """Record and log an exception from the user's features, and return its description."""
        problem = self._features_problem = reason_of(error)
        if problem not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(problem)
            logger.error("%s: the features failed: %s", self._device, traceback_of(error))
        return problem

    def _missing(self) -> str:
        """Describe the values that the features are waiting for; empty if none is missing."""
        try:
            return (
                str(self._fitting_features.missing(self._world.snapshot()))
                if self._fitting_features is not None
                else ""
            )
        except Exception as error:  # noqa: BLE001 - users' features may raise anything
            return self._features_failed(error)

    @property
    def worker_pid(self) -> int | None:
        """The worker's process id, if there is one."""
        return self._client.statistics().worker_pid

    @property
    def runtime(self) -> str:
        """Name of the runtime that runs the model; empty if there is none."""
        in_use = self._client.in_use
        return in_use.runtime if in_use is not None else self._client.statistics().runtime

    def report(self) -> dict[str, Any]:
        """Return the state of model, runtime and worker."""
        client, loop = self._client.statistics(), self._loop.statistics()
        missing = self._missing()
        uses_none = self._has_ignored and not self._has_noted
        ignored = "the features use none of this device's readings" if uses_none else ""
        models: dict[str, ModelState] = {}
        follower = self.follower
        if follower.status is not None or follower.refused:
            status, active = follower.status, None if self._ended else follower.active
            models[self._name] = ModelState(
                version=active.manifest.version if active else None,
                sha256=active.variant.content.sha256 if active else None,
                state=status.state if status else "refused",
                about=status.version if status else None,
                reason=status.reason if status else follower.last_refused,
                refused=dict(follower.refused),
                last_refused=follower.last_refused,
                errors=self._errors.means() if self._errors is not None else {},
            )
        return {
            "follows": self._name,
            "models": models,
            "forecast": list(self._forecast) or None,
            "learning": self.learner.summary() if self.learner is not None else None,
            "runtime": self.runtime,
            "edge_tpu": self._client.reason,
            "worker": WorkerStatus(
                pid=client.worker_pid,
                inferences=client.inferences,
                superseded=loop.superseded,
                late=loop.late,
                deadline_ms=self._limits.deadline_ms,
                stale=loop.stale,
                state_age_max_ms=self._limits.state_age_max_ms,
                failed=loop.failed,
                last_failure=missing or loop.last_failure or self._features_problem or ignored,
                workers_lost=client.workers_lost,
                ended=self._ended,
                problem=missing or self._loop.problem,
            ),
        }

    def _describe_misfit(self, info: ModelInfo) -> str:
        """Return why this device cannot use a model; empty if it can."""
        if misfit := self.describe_output_misfit(_outputs_of(info)):
            return misfit
        running = self._client.in_use
        if running is not None and _input_signature(running) == _input_signature(info):
            return ""
        misfit = self._describe_input_misfit(info)
        return misfit and f"it takes {info.input.shape}: {misfit}"

    def _describe_input_misfit(self, info: ModelInfo) -> str:
        """Return why the features are incompatible with a model; empty if they are compatible.

        Features may need an observation before they can fill any input. Until then, any first version is accepted,
        except with floor inputs, whose shapes follow from the settings. If features with named inputs do not fit the
        running version either, device.toml may be wrong, so the new version must not be marked as failed.
        """
        if self._by_name is not None:
            running = self._client.in_use
            if running is None:
                return "" if self._floor is None else self._shape_misfit(info)
            if not self._incompatibility(running):
                return self._incompatibility(info)
            # Values are missing at the moment, but the shapes of the built-in features are known without them.
            return "" if self._shape_misfit(running) else self._shape_misfit(info)
        if self.follower.active is None and not self._has_noted:
            return ""
        return self._incompatibility(info)

    def _shape_misfit(self, info: ModelInfo) -> str:
        """Return why the names or shapes of the built-in features do not fit a model; empty if they do."""
        try:
            if self._fields is not None:
                self._fields.fit(info.inputs)
        except InputRefused as problem:
            return problem.reason
        return ""

    def _incompatibility(self, info: ModelInfo) -> str:
        """Return why the features cannot fill the inputs of a model now; empty if they can."""
        try:
            if self._by_name is not None:
                arrays_of(self._inputs(info.inputs), info.inputs)
            elif info.takes_text:
                return NEEDS_NAMES
            else:
                self._features.fill(np.zeros(info.input.shape, np.float32))
        except Exception as error:  # noqa: BLE001 - users' features may raise anything
            return reason_of(error)
        return ""

    def _inputs(self, tensors: Sequence[TensorInfo]) -> Mapping[str, Any]:
        """Return the inputs for a model."""
        assert self._by_name is not None
        if self._fitting_features is not None:
            self._fitting_features.fit(tensors)
        return self._by_name.inputs()

    def _fill_named(self, noted: _AcceptedObservation, into: NamedInputs) -> InputAge:
        try:
            if self._fields is not None:
                self._fields.look(self._world, time.monotonic_ns())
            elif self.paths:
                self._features.note(noted.observation, self._world.snapshot())
            into.update(self._inputs(into.tensors))
            age_ns = int(self._features.state_age_ns())
            self._keep_input(into)
        except InputRefused:
            raise
        except Exception as error:
            raise InputRefused(reason_of(error)) from error
        oldest = self._fitting_features.oldest if self._fitting_features is not None else ""
        return InputAge(self._captured_ns(noted.observation), age_ns, oldest)

    def _captured_ns(self, observation: Observation) -> int:
        """Return where a decision's latency starts: at the newest scan if that is new, else at the trigger."""
        if self._floor is None:
            return observation.captured_ns
        before_ns, self._scan_ns = self._scan_ns, self._floor.newest_scan_ns()
        return self._scan_ns if self._scan_ns > before_ns else observation.captured_ns

    def _fill(self, noted: _AcceptedObservation, into: FloatArray) -> InputAge:
        info = self._client.in_use
        if info is not None and info.takes_text:
            raise InputRefused(NEEDS_NAMES)
        try:
            self._features.fill(into)
            age_ns = int(self._features.state_age_ns())
        except Exception as error:
            raise InputRefused(reason_of(error)) from error
        self._keep_input(into)
        return InputAge(noted.observation.captured_ns, age_ns)

    def _keep_input(self, given: Any) -> None:
        self._filled_ns = time.monotonic_ns()
        for each in (self._errors, self.learner):
            if each is not None:
                each.save_input(given)

    def _describe(self, filled: tuple[_AcceptedObservation, InputAge]) -> InputOrigin:
        noted, ages = filled
        second, horizon_s = _second(noted.observation), self._features.horizon_s
        return InputOrigin(ages.captured_ns, ages.state_age_ns, second, horizon_s)

    def _on_decision(self, decision: Decision[_AcceptedObservation]) -> None:
        version = self.follower.version_of(decision.model.sha256)
        if version is not None:  # first, since commands wait for it
            tensors, captured_ns = _outputs_of(decision.model), decision.captured_ns
            self._emit(
                ResultEvent(
                    tensors, decision.output, decision.outputs, captured_ns, self._filled_ns
                )
            )
        self._forecast = published_outputs(decision.output)
        observation, outcome = decision.reading
        tick_s = _second(observation)
        if outcome is not None:
            self._add_forecast(decision, outcome)
        self._emit(DecisionEvent(decision.latency_ns))
        label = self.learner.recognise(decision) if self.learner is not None else ""
        if version is None:
            return
        provenance = decision.provenance
        if provenance is not None and provenance.published:
            return
        may_publish = self.learner is None or self.learner.may_publish(label)
        outputs, left_out = named_outputs(decision.outputs, decision.model.outputs)
        if left_out != self._left_out:
            self._left_out = left_out
            logger.warning(
                "%s: too large to be published: %s; export the model with smaller outputs",
                self._name,
                ", ".join(left_out) or "nothing any more",
            )
        message = Inference(
            name=self._name,
            version=version if provenance is None else provenance.version,
            tick_s=tick_s,
            horizon_s=self._features.horizon_s,
            forecast=self._forecast,
            latency_ms=decision.latency_ns / 1e6,
            state_age_ms=decision.state_age_ns / 1e6,
            at_ms=self._here.now_ms(),
            by=provenance.device
            if provenance is not None and provenance.device != self._device
            else "",
            kind=provenance.kind if provenance is not None else "full",
            outputs=outputs,
            label=label if may_publish else "",
        )
        if label and not may_publish:
            self._world.own_labels[self._name] = message.at_ms, label
        self._here.publish(self._results_topic, message)

    def _add_forecast(self, decision: Decision[_AcceptedObservation], now: Sequence[float]) -> None:
        """Store a forecast so that it can be scored later. `now` holds the values measured at forecast time."""
        if len(now) != decision.output.size:
            problem = f"outcome() gives {len(now)} values, but the model {decision.output.size}"
            if problem != self._features_problem:
                logger.warning("%s: %s, so its errors are not known", self._device, problem)
            self._features_problem = problem
            return
        made_at_s, forecast = (
            _second(decision.reading.observation),
            decision.output.ravel().tolist(),
        )
        self._judge.forecast(made_at_s, now, forecast)
        version = self.follower.version_of(decision.model.sha256)
        if version is not None and decision.provenance is None and self._errors is not None:
            on_edge_tpu = decision.model.kind is Kind.EDGETPU
            self._errors.add_forecast(version, made_at_s, now, forecast, on_edge_tpu=on_edge_tpu)


def _outputs_of(info: ModelInfo) -> Sequence[TensorInfo]:
    """Return a model's outputs. Of a model that runs on another device, only the flattened one is known."""
    return info.outputs or (info.output,)


def _input_signature(info: ModelInfo) -> list[tuple[str, tuple[int, ...]]]:
    """Return the input signature that features must fit: one shape, or the names and shapes of several inputs."""
    if info.plain:
        return [("", info.input.shape)]
    return [(tensor.name, tensor.shape) for tensor in info.inputs]


def _second(observation: Observation) -> float:
    """Return an observation's time in seconds: the reading's `tick_s`, or else its monotonic capture time."""
    tick_s: float | None = getattr(observation.reading, "tick_s", None)
    return observation.captured_ns / 1e9 if tick_s is None else tick_s


def _edge_tpu(config: ModelConfig) -> EdgeTpuWish | None:
    if config.edge_tpu == "off":
        return None
    device = "" if config.edge_tpu == "auto" else config.edge_tpu
    priority = Priority.NAMED if device else Priority.MODEL
    return EdgeTpuWish("[model]", priority, device, config.edge_tpu_library or LIBRARY)
