"""Runs a device's own model: readings in, results out.

Connects features, inference loop, worker and model follower. If there is no runtime or the worker does not start, the
device has no results, reports the reason and tries again later. If the loop or the follower fails because of a
bug, the other ends too, and both begin anew as after a restart of the device (`parts/supervisor.py`).
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.messages import Inference
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.backend import InferenceError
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
from flockmq_agent.core.parts.base import Decided, Judged
from flockmq_agent.core.reports.fields import ModelState, WorkerStatus
from flockmq_agent.inference.engine.failover_client import FailoverClient
from flockmq_agent.inference.engine.limits import InferenceLimits, LoopLimits
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.results import InputRefused
from flockmq_agent.inference.engine.runtimes.edgetpu import LIBRARY, EdgeTpu
from flockmq_agent.inference.engine.tensors.named_arrays import NamedInputs, arrays_of
from flockmq_agent.inference.engine.tensors.outputs import named_outputs, published_outputs
from flockmq_agent.inference.local.forecast_errors import VersionErrors
from flockmq_agent.inference.loop import ByName, Decision, Filled, InferenceLoop
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.completion import run_to_completion
from flockmq_broker.base.values.redaction import reason_of, traceback_of
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.core.config.tables.models import LearnConfig, ModelConfig
    from flockmq_agent.core.config.tables.offload import AskConfig
    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.core.parts.base import Batch
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.engine.results import ModelInfo
    from flockmq_agent.inference.learning.learner import Learner
    from flockmq_agent.inference.models.manager import DeviceModels
    from flockmq_agent.inference.offload.client import SharedClient
    from flockmq_agent.inference.offload.service import SharedInference
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.values.paths import ValuePath

__all__ = ["OwnModel"]

logger = get_logger(__name__)

START_AGAIN_S: Final = 30.0
"""A worker that does not start may lack memory or a runtime, which can change while the device runs."""
NEEDS_NAMES: Final = "the model takes text, so the features need inputs() instead of fill()"
LOGGED_MAX: Final = 8
"""Problems of the features. One that names the value is new with each reading. Guess."""
PUBLISHED_WITHIN_S: Final = 10.0
"""By then, a device with a neighbour knows which version is published."""


class _Noted(NamedTuple):
    """An observation that the features have taken in."""

    observation: Observation
    outcome: Sequence[float] | None
    """The measured values that the model forecasts, if the features return them."""


class OwnModel:
    """The model of one device.

    Args:
        here: This device.
        config: `[model]` of device.toml.
        world: The device's world, for the features.
        models: Has the versions.
        tell: Passes events on to other parts.

    Raises:
        AgentError: The configured features or models cannot be used.
    """

    def __init__(
        self,
        here: LocalDevice,
        config: ModelConfig,
        world: World,
        models: DeviceModels,
        tell: Callable[[object], None],
    ) -> None:
        self._here = here
        self._device = device = here.device
        self._library = models.library
        self._name = config.name
        self._world = world
        self._tell = tell
        self._features: Features = call_factory(
            config.features, device, config.options, Features, INSTEAD
        )
        made: Any = self._features
        # Programs of earlier releases may use these names for something else, but all have `fill`.
        self._by_name: GivesInputs | None = None if hasattr(made, "fill") else made
        """The features, if they give inputs by name."""
        self._fits: FitsModel | None = made if isinstance(made, FitsModel) else None
        """The features, if they depend on what the model takes."""
        follows = self._by_name is not None and isinstance(made, FollowsValues)
        self.paths: Sequence[ValuePath] = made.paths if follows else ()
        """The values whose changes make the model run, instead of this device's sensor; empty if there are none."""
        self._hears: HearsMessages | None = (
            made if follows and isinstance(made, HearsMessages) else None
        )
        """The features, if they need each message with a value."""
        self.elsewhere: Sequence[str] = (
            made.topics_of_other_sites if isinstance(made, UsesOtherSites) else ()
        )
        """Topics of readings at other sites that the features use."""
        self._client = FailoverClient(
            InferenceLimits(),
            num_threads=config.threads,
            edge_tpu=_edge_tpu(config),
            always=config.edge_tpu != "auto",
        )
        self._limits = LoopLimits(
            deadline_ms=config.deadline_ms, state_age_max_ms=config.state_age_max_ms
        )
        self._loop = self._make_loop(self._client)
        self._judge = Judge(self._features.horizon_s)
        self._has_noted = False
        """Whether the features have taken in an observation."""
        self._has_ignored = False
        """Whether they have ignored one."""
        self._features_problem = ""
        """Why the features failed last."""
        self._logged: set[str] = set()
        """Problems of the features that were logged, each once."""
        self._forecast: tuple[float, ...] = ()
        self._left_out: list[str] = []
        """Names of outputs that are too large to be published."""
        filters = dict.fromkeys(path.topic_filter(here.site) for path in self.paths)
        self._followed = [topic_names.topic_matcher(each) for each in filters]
        """Test topics for values that the model uses."""
        self._results = topic_names.inference_topic(site=here.site, device=device, name=self._name)
        """The topic of its results."""
        self.follower = models.follow(
            self._client, self._name, describe_misfit=self._describe_misfit, main=True
        )
        """Keeps the model up to date."""
        self._errors: VersionErrors | None = None
        """The errors of each version, if the features return what was measured."""
        if isinstance(made, MeasuresOutcome):
            by_name = self._by_name is not None
            self._errors = VersionErrors(
                self._features.horizon_s, by_name=by_name, follower=self.follower
            )
            self.follower.report_errors(self._errors.means)
        self.learner: Learner | None = None
        """Knows labels, if people may teach them."""
        self._ended = ""
        """The bug that has ended inference, until it begins anew."""

    def learn(self, config: LearnConfig, folder: Path) -> Learner:
        """Let people teach labels."""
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

    def ask_others(self, shared: SharedInference, ask: AskConfig) -> None:
        """Let other devices run this model, or help with it."""
        client = shared.client(ask, self._client, self._describe, self._features)
        self._loop = self._make_loop(client)

    def _make_loop(self, client: FailoverClient | SharedClient) -> InferenceLoop[_Noted]:
        if self._by_name is None:
            return InferenceLoop(client, self._fill, self._on_decision, limits=self._limits)
        named = ByName(client)
        return InferenceLoop(named, self._fill_named, self._on_decision, limits=self._limits)

    async def run(self) -> None:
        """Follow the fleet's current model and make forecasts until cancelled."""
        problem = ""
        while True:
            try:
                await self._client.start()
                break
            except (InferenceError, OSError) as error:
                if str(error) != problem:
                    logger.error("%s: no inference for now: %s", self._device, error)
                problem = str(error)
                await asyncio.sleep(START_AGAIN_S)
        self._ended = ""
        try:
            async with asyncio.TaskGroup() as parts:
                parts.create_task(self.follower.run())
                parts.create_task(self._loop.run())
                parts.create_task(self._warn_if_unpublished())
                if self._errors is not None:
                    parts.create_task(self._errors.run())
                if self.learner is not None:
                    parts.create_task(self.learner.run())
        except ExceptionGroup as defects:
            self._ended = reason_of(defects.exceptions[0])
            self.follower.publish_stopped(f"inference has ended because of a bug: {self._ended}")
            await run_to_completion(self._client.stop())
            raise

    async def _warn_if_unpublished(self) -> None:
        """Log a warning if the fleet has no version of the model; packing one does not publish it."""
        await asyncio.sleep(PUBLISHED_WITHIN_S)
        if self.follower.status is None and self.follower.active is None:
            logger.warning(
                "%s: no version of %s is published, so there are no forecasts; `flockmq model publish FOLDER` "
                "publishes a version that `flockmq model pack` has created",
                self._device,
                self._name,
            )

    async def stop(self) -> None:
        """Stop the worker; cancel `run` first."""
        await self._client.stop()

    def hear(self, batch: Batch) -> None:
        """Run the model if one of the values at `paths` is in a batch that the world has applied."""
        messages = [
            message
            for message, outcome in zip(batch.messages, batch.outcomes, strict=True)
            if outcome is Outcome.APPLIED
            and any(matches(message.topic) for matches in self._followed)
        ]
        if not messages:
            return
        # A model that uses its own results must not run for ever.
        runs = any(message.topic != self._results for message in messages)
        if self._hears is not None:
            try:
                runs = self._hears.hear(messages, self._world.snapshot()) and runs
            except Exception as error:  # noqa: BLE001 - users' features may raise anything
                self._loop.refuse_nowait(self._features_failed(error))
                return
        if runs and self._client.in_use is not None:
            self._loop.submit_nowait(_Noted(Observation(time.monotonic_ns(), None), None))

    def observe(self, observation: Observation) -> None:
        """Pass an observation to the features, compare an old forecast with it, and request a new one."""
        if self.paths:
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
        except Exception as error:  # noqa: BLE001 - that must not stop the sensor
            self._loop.refuse_nowait(self._features_failed(error))
            return
        if outcome is not None:
            judged = self._judge.came(_second(observation), outcome)
            if judged is not None:
                self._tell(Judged(*judged))
            if self._errors is not None:
                self._errors.came(_second(observation), outcome)
        if self._client.in_use is not None:
            self._loop.submit_nowait(_Noted(observation, outcome))

    def _features_failed(self, error: Exception) -> str:
        """Note what users' features have raised, and return it."""
        problem = self._features_problem = reason_of(error)
        if problem not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(problem)
            logger.error("%s: the features failed: %s", self._device, traceback_of(error))
        return problem

    def _missing(self) -> str:
        """Return which values the features wait for; empty if they have all."""
        try:
            return str(self._fits.missing(self._world.snapshot())) if self._fits is not None else ""
        except Exception as error:  # noqa: BLE001 - users' features may raise anything
            return self._features_failed(error)

    @property
    def worker_pid(self) -> int | None:
        """The worker's process id, if there is one."""
        return self._client.statistics().worker_pid

    @property
    def runtime(self) -> str:
        """What the model runs on; empty if it does not run."""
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
        """Return why the features do not fit a model; empty if they do.

        Features may need an observation before they can fill any input. Until then, any first version is accepted. If
        they give inputs by name and do not fit the running version either, device.toml may be wrong, and the version
        must not count as failed.
        """
        if self._by_name is not None:
            running = self._client.in_use
            return "" if running is None or self._misfit(running) else self._misfit(info)
        if self.follower.active is None and not self._has_noted:
            return ""
        return self._misfit(info)

    def _misfit(self, info: ModelInfo) -> str:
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
        if self._fits is not None:
            self._fits.fit(tensors)
        return self._by_name.inputs()

    def _fill_named(self, noted: _Noted, into: NamedInputs) -> Filled:
        try:
            if self.paths:
                self._features.note(noted.observation, self._world.snapshot())
            into.update(self._inputs(into.tensors))
            age_ns = int(self._features.state_age_ns())
            self._keep_input(into)
        except InputRefused:
            raise
        except Exception as error:
            raise InputRefused(reason_of(error)) from error
        oldest = self._fits.oldest if self._fits is not None else ""
        return Filled(noted.observation.captured_ns, age_ns, oldest)

    def _fill(self, noted: _Noted, into: FloatArray) -> Filled:
        info = self._client.in_use
        if info is not None and info.takes_text:
            raise InputRefused(NEEDS_NAMES)
        try:
            self._features.fill(into)
            age_ns = int(self._features.state_age_ns())
        except Exception as error:
            raise InputRefused(reason_of(error)) from error
        self._keep_input(into)
        return Filled(noted.observation.captured_ns, age_ns)

    def _keep_input(self, given: Any) -> None:
        for each in (self._errors, self.learner):
            if each is not None:
                each.keep_input(given)

    def _describe(self, filled: tuple[_Noted, Filled]) -> InputOrigin:
        noted, ages = filled
        second, horizon_s = _second(noted.observation), self._features.horizon_s
        return InputOrigin(ages.captured_ns, ages.state_age_ns, second, horizon_s)

    def _on_decision(self, decision: Decision[_Noted]) -> None:
        self._forecast = published_outputs(decision.output)
        observation, outcome = decision.reading
        tick_s = _second(observation)
        if outcome is not None:
            self._add_forecast(decision, outcome)
        self._tell(Decided(decision.latency_ns))
        label = self.learner.recognise(decision) if self.learner is not None else ""
        version = self.follower.version_of(decision.model.sha256)
        if version is None:
            return
        answered = decision.provenance
        if answered is not None and answered.published:
            return
        may_tell = self.learner is None or self.learner.may_tell(label)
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
            version=version if answered is None else answered.version,
            tick_s=tick_s,
            horizon_s=self._features.horizon_s,
            forecast=self._forecast,
            latency_ms=decision.latency_ns / 1e6,
            state_age_ms=decision.state_age_ns / 1e6,
            at_ms=self._here.now_ms(),
            by=answered.device if answered is not None and answered.device != self._device else "",
            kind=answered.kind if answered is not None else "full",
            outputs=outputs,
            label=label if may_tell else "",
        )
        if label and not may_tell:
            self._world.own_labels[self._name] = message.at_ms, label
        self._here.publish(self._results, message)

    def _add_forecast(self, decision: Decision[_Noted], now: Sequence[float]) -> None:
        """Keep a forecast until it can be compared with what is measured then; `now`: what was measured now."""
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


def _second(observation: Observation) -> float:
    """Return the second of an observation: the reading's own `tick_s`, or that of this device's monotonic clock."""
    tick_s: float | None = getattr(observation.reading, "tick_s", None)
    return observation.captured_ns / 1e9 if tick_s is None else tick_s


def _edge_tpu(config: ModelConfig) -> EdgeTpu | None:
    if config.edge_tpu == "off":
        return None
    device = "" if config.edge_tpu == "auto" else config.edge_tpu
    return EdgeTpu(config.edge_tpu_library or LIBRARY, device)
