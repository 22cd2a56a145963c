"""Adapts features that a user wrote (`core/interfaces/features.py`) to the device's own model."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

import numpy as np
from msgspec.structs import replace

from flockmq_agent.core.interfaces.features import FollowsValues, MeasuresOutcome
from flockmq_agent.engine.input_age import InputAge
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import arrays_of
from flockmq_agent.inference.local.input_adapter import FilledInput, InputAdapter, Trigger
from flockmq_agent.models.rollout.input_fit import (
    FITS,
    UNKNOWN,
    WRONG_SHAPE,
    InputFit,
)
from flockmq_broker.api.runtime import reason_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.interfaces.features import Features, GivesInputs
    from flockmq_agent.core.interfaces.sensor import Observation
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.inference.local.input_adapter import AdapterContext
    from flockmq_agent.world.evidence.deadline import Deadline
    from flockmq_agent.world.evidence.own_sources import OwnSources
    from flockmq_agent.world.snapshot import Snapshot

NEEDS_NAMES: Final = "the model takes text, so the features need inputs() instead of fill()"
COMPARISONS_MAX: Final = 5
"""On how many readings two versions are compared after a failure. A single reading may be a bad one, but each
comparison calls a user's code, which may have side effects. An estimate."""


class UserFeatures(InputAdapter):
    """The input adapter for a user's feature code, which this device's sensor or values of the world trigger."""

    def __init__(self, context: AdapterContext, features: Any) -> None:
        # Features that have `fill` may use the other interface's method names for something else.
        self.by_name = not hasattr(features, "fill")
        self._features: Features = features
        self._named: GivesInputs = features
        """The features, typed for use if `by_name` is set."""
        paths = features.paths if self.by_name and isinstance(features, FollowsValues) else ()
        super().__init__(context, features, paths)
        context.world.floor_state.age_consumers.add("features")  # they may read anything
        self.follows_world = bool(paths)
        self._has_noted = self._has_ignored = False
        """Whether the features have accepted an observation, and whether they have ignored one."""
        self._comparisons_left = 0
        self._has_run = False
        """Whether a run was attempted since the last comparison of two versions."""

    def reads(self, topic: str) -> bool:
        """Return True for every topic below `flock/`, since a user's features may read anything in the world."""
        return topic.startswith("flock/")

    def deadlines(self, own: OwnSources, now_ns: int) -> Iterator[Deadline]:
        """Yield the deadlines of all sources of this device, since a user's features may read anything."""
        yield from own.of_paths(self.paths, now_ns)
        yield from own.of_all(now_ns)
        if not self.follows_world:
            yield from own.of_sensors_without_readings(now_ns)

    def _world(self) -> Snapshot:
        """Return the snapshot that the features get. Unlike any other, it lists lost robots among its objects."""
        world = self._context.world.snapshot()
        if not any(floor.lost_robots for floor in world.floors.values()):
            return world
        floors = {frame: floor.with_lost_robots() for frame, floor in world.floors.items()}
        return replace(world, floors=floors)

    def observe(self, observation: Observation) -> None:
        """Pass an observation to the features, and trigger the model unless they ignore it."""
        if self.follows_world:
            return
        try:
            if self._features.note(observation, self._world()) is False:
                self._has_ignored = True
                return
            self._has_noted = True
            outcome = None
            if isinstance(self._features, MeasuresOutcome):
                measured: Any = self._features.outcome(observation)
                if measured is not None:  # a number, a list or an array
                    outcome = np.ravel(measured).astype(float).tolist()
        except Exception as error:  # noqa: BLE001 - a failure must not stop the sensor
            self._context.refuse(self._record_error(error))
            return
        self._context.note_readings(0)
        self._context.submit(Trigger(observation, outcome))

    @property
    def problem(self) -> str:
        """The last error of the features, or that they ignore every reading; else empty."""
        if self._error or self._has_noted or not self._has_ignored:
            return self._error
        return "the features use none of this device's readings"

    def describe_mismatch(
        self, info: ModelInfo, running: ModelInfo | None, *, is_first: bool
    ) -> str:
        """Return why a model does not fit. Any first version fits until the features have had an observation."""
        if self.by_name:
            can_tell = running is not None and not self._try_filling(running)
        else:
            can_tell = self._has_noted or not is_first
        mismatch = self._try_filling(info) if can_tell else ""
        if mismatch:
            self._comparisons_left, self._has_run = COMPARISONS_MAX, False
        return mismatch

    def note_failure(self) -> None:
        """Allow further comparisons of two versions."""
        self._comparisons_left, self._has_run = COMPARISONS_MAX, True

    def compare(self, info: ModelInfo, replaced: ModelInfo | None) -> InputFit:
        """Fill the inputs of both models, but only for a few readings after a failed run or trial."""
        if not (self._comparisons_left and self._has_run):
            return UNKNOWN
        self._comparisons_left -= 1
        self._has_run = False
        if not (mismatch := self._try_filling(info)):
            return FITS
        if replaced is None or self._try_filling(replaced):
            return UNKNOWN
        return InputFit(WRONG_SHAPE, mismatch)

    def _try_filling(self, info: ModelInfo) -> str:
        """Return why the features cannot fill the inputs of a model now; empty if they can."""
        try:
            if self.by_name:
                arrays_of(self._inputs(info.inputs), info.inputs)
            elif info.takes_text:
                return NEEDS_NAMES
            else:
                self._features.fill(np.zeros(info.input.shape, np.float32))
        except Exception as error:  # noqa: BLE001 - users' features may raise anything
            return reason_of(error)
        return ""

    def _inputs(self, tensors: Sequence[TensorInfo]) -> Mapping[str, Any]:
        if self._fitting is not None:
            self._fitting.fit(tensors)
        return self._named.inputs()

    def fill(self, trigger: Trigger, into: Any, running: ModelInfo | None) -> FilledInput:
        """Call the user's feature code to fill the model's inputs, and return the age of the data that it used."""
        self._has_run = True
        oldest = ""
        if self.by_name:
            if self.follows_world:
                self._features.note(trigger.observation, self._world())
            into.update(self._inputs(into.tensors))
            oldest = "" if self._fitting is None else self._fitting.oldest
        elif running is not None and running.takes_text:
            raise InputRefused(NEEDS_NAMES)
        else:
            self._features.fill(into)
        captured_ns = trigger.observation.captured_ns
        age = InputAge(captured_ns, int(self._features.state_age_ns()), oldest)
        return FilledInput(age, time.monotonic_ns())
