"""The interface between a device's own model and the source of its inputs.

An adapter decides when the model runs, checks whether a version fits, fills the inputs and says how old they are.
`user_features.py` adapts the released protocols of users' features, and `built_in_inputs.py` adapts `[model.inputs]`.
Only `fill` lets an exception from the features through; the other methods record it.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.interfaces.features import FitsModel, HearsMessages
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import NamedInputs, arrays_of
from flockmq_agent.inference.local.local_topics import is_new_reading
from flockmq_agent.inference.local.reading_ids import id_in, id_of
from flockmq_agent.models.rollout.input_fit import (
    InputFit,
    InputKeys,
)
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.runtime import get_logger, reason_of, traceback_of
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from flockmq_agent.contract.messages import DetectedObject
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.parts.events import BatchEvent
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.core.program_api.model_inputs import CurrentInputs
    from flockmq_agent.engine.input_age import InputAge
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.tensors.picture_tensor import PictureAtSize
    from flockmq_agent.inference.local.picture_input import PictureSource
    from flockmq_agent.world.evidence.deadline import Deadline
    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.evidence.own_sources import OwnSources
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.values.paths import ValuePath
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

LOGGED_MAX: Final = 8
"""Maximum number of distinct feature errors that are logged. An error that quotes a value differs for each reading. An
estimate."""


class Trigger(NamedTuple):
    """A request to run the model, caused by a reading, a change of the world or a timer."""

    observation: Observation
    """An observation of this device's sensor; it has no reading if the world or a timer triggered the model."""
    outcome: Sequence[float] | None = None
    """The ground truth: measured values of the quantities that the model forecasts, if the features provide them."""
    travelled_ns: int = 0
    """The age of the message that triggered the model. It counts for commands, but not for the inference's deadline."""
    saved: tuple[Any, FilledInput] | InputRefused | None = None
    """For a queued reading: the model's inputs when it arrived, or why there were none."""
    revision: int = 0
    """A counter that rises when the model's inputs change, so that results can be cached; 0 if it is not tracked."""
    peeks: bool = False
    """Whether the run must leave a streaming model's state as it is."""

    @property
    def tick_s(self) -> float:
        """The time in seconds: the reading's `tick_s`, or else its monotonic capture time."""
        tick_s: float | None = getattr(self.observation.reading, "tick_s", None)
        return self.observation.captured_ns / 1e9 if tick_s is None else tick_s


class FilledInput(NamedTuple):
    """The age and origin of the data in a model's input. Times are on the monotonic clock."""

    age: InputAge
    """The trigger's time, which `deadline_ms` limits, and the age of the state, which `state_age_max_ms` limits."""
    filled_ns: int
    """When the input was taken from the world."""
    basis: FloorBasis | None = None
    """The scans and the pose behind the floor inputs, which commands check before they act on the result."""
    picture: PictureAtSize | None = None
    """Provides the input's source picture at the size that another model (a teacher or an expert) needs."""
    object: DetectedObject | None = None
    """The object whose picture is the input."""
    reading_id: Any = None
    """The field `id` of the reading that has caused the run."""
    rows: Mapping[str, tuple[str | None, ...]] = {}
    """By input with `nearest`: the id of the object in each row."""


class AdapterContext(NamedTuple):
    """What an adapter needs from the device and the model."""

    local_device: LocalDevice
    world: World
    results_topic: str
    pose_topic: str
    """The topic of the robot's own pose; empty if the device has none."""
    submit: Callable[[Trigger], None]
    """Requests a run of the model."""
    refuse: Callable[[str], None]
    """Records that a run is left out, with the reason."""
    note_readings: Callable[[int], None]
    """Records that readings have arrived. Its argument is how many of them newer readings have already superseded."""
    note_invalid: Callable[[str], None]
    """Records that a message on this topic was not a valid reading."""


class InputAdapter(ABC):
    """Triggers a model and fills its inputs.

    Args:
        context: The device and the model.
        features: The adapted object.
        paths: The values whose updates trigger the model.
    """

    by_name = True
    """Whether `fill` takes a dictionary of named inputs, rather than one array."""
    follows_world = True
    """Whether changes of the world trigger the model, rather than this device's sensor."""
    has_step = False
    """Whether sliding windows with a `step` trigger the model, so that every completed window must give a result."""
    has_windows = False
    """Whether any input is a sliding window of readings."""
    picture: PictureSource | None = None
    """The input that takes pictures, if there is one."""
    takes_picture = False
    """Whether the running version has that input."""
    takes_objects = False
    """Whether the running version runs once for each object that a camera sees."""
    keys = InputKeys()
    misconfigured = ""
    """Why the settings cannot feed the running version, whatever readings come; empty if they can."""
    drives_commands = False
    """Whether commands take the model's results."""

    def __init__(
        self, context: AdapterContext, features: object, paths: Sequence[ValuePath]
    ) -> None:
        self._context = context
        self.paths = paths
        self._fitting = features if isinstance(features, FitsModel) else None
        self._hearing = features if isinstance(features, HearsMessages) else None
        self._matchers = self._matchers_for(paths)
        self._error = ""
        self._logged: set[str] = set()
        self._cause: tuple[str, Any] = "", None
        """Topic and `id` field of the newest reading with an id. They are cleared when the model gets that reading."""

    def _matchers_for(self, paths: Iterable[ValuePath]) -> list[Callable[[str], object]]:
        filters = dict.fromkeys(
            path.topic_filter(self._context.local_device.site) for path in paths
        )
        return [topic_names.topic_matcher(topic_filter) for topic_filter in filters]

    @abstractmethod
    def describe_mismatch(
        self, info: ModelInfo, running: ModelInfo | None, *, is_first: bool
    ) -> str:
        """Return why the inputs do not fit the model `info`; empty if they do, or if that is not known yet.

        `running` is the model in the worker, and `is_first` says that no version is active.
        """

    @abstractmethod
    def compare(self, info: ModelInfo, replaced: ModelInfo | None) -> InputFit:
        """Return how the present inputs fit the model `info`, compared with the model that it replaces."""

    @abstractmethod
    def deadlines(self, own: OwnSources, now_ns: int) -> Iterable[Deadline]:
        """Return the deadline of each source of this device that feeds the running version."""

    def use(self, running: ModelInfo) -> None:  # noqa: B027 - optional
        """Follow the inputs of the version that runs from now on."""

    def paths_of(self, info: ModelInfo) -> Sequence[ValuePath]:
        """Return those of `paths` that a version reads."""
        del info
        return self.paths

    def describe_dropped(self, before: Sequence[TensorInfo], after: Sequence[TensorInfo]) -> str:
        """Describe an input that a version may drop only with the operator's consent; empty if it drops none."""
        del before, after
        return ""

    def own_distances(self) -> Mapping[str, Sequence[float]]:
        """Return, by input, the distances that the floor map has supplied for the last run."""
        return {}

    def column_names(self, name: str, size: int) -> Sequence[str] | None:
        """Return the columns of an input with `size` values; empty if they have no names, and None for an image."""
        del name, size
        return ()

    def note_failure(self) -> None:  # noqa: B027 - optional
        """Record that a run has given no result."""

    @abstractmethod
    def fill(self, trigger: Trigger, into: Any, running: ModelInfo | None) -> FilledInput:
        """Overwrite all inputs of the model `running`. Raises InputRefused, or whatever the features raise."""

    def read_now(self, running: ModelInfo | None) -> CurrentInputs:
        """Return the inputs that a version would get now, without a run. Raises AgentError."""
        del running
        raise ConfigError(
            "Python features are called only for a run; `model_inputs` needs [model.inputs]"
        )

    def fill_for_run(self, trigger: Trigger, into: Any, running: ModelInfo | None) -> FilledInput:
        """Call `fill`, and attach the id of the triggering reading. Later runs on the same reading get no id."""
        filled, reading_id = self.fill(trigger, into, running), self._cause[1]
        if trigger.observation.reading is not None:
            reading_id = id_of(trigger.observation.reading)
        if reading_id is None:
            return filled
        self._cause = "", None
        return filled._replace(reading_id=reading_id)

    def save(self, trigger: Trigger, running: ModelInfo) -> tuple[Trigger, int]:
        """Return a trigger with a copy of the present inputs, for a queue, and the size of that copy in bytes."""
        tensors = running.inputs
        into = NamedInputs(tensors) if self.by_name else np.zeros(running.input.shape, np.float32)
        try:
            filled = self.fill_for_run(trigger, into, running)
            if not isinstance(into, dict):
                return trigger._replace(saved=(into, filled)), into.nbytes
            arrays = zip(tensors, arrays_of(into, tensors), strict=True)
            copies = {tensor.name: array.copy() for tensor, array in arrays}
        except InputRefused as refused:
            return trigger._replace(saved=refused.with_traceback(None)), 0
        except Exception as error:  # noqa: BLE001 - users' features may raise or return anything
            return trigger._replace(saved=InputRefused(reason_of(error))), 0
        return trigger._replace(saved=(copies, filled)), sum(
            array.nbytes for array in copies.values()
        )

    async def run(self) -> None:  # noqa: B027 - optional
        """Trigger the model as time passes, if the inputs need that."""

    def on_values_changed(self) -> None:  # noqa: B027 - optional
        """Trigger the model if a `ValuesChangedEvent` concerns one of its values."""

    def on_pose(self, payload: bytes) -> None:  # noqa: B027 - optional
        """Trigger the model if it runs for each pose of its robot."""

    def observe(self, observation: Observation) -> None:  # noqa: B027 - optional
        """Trigger the model if it uses this observation of the device's sensor."""

    def reads(self, topic: str) -> bool:
        """Return whether the model's inputs depend on the messages of a topic."""
        return self.is_triggered_by(topic)

    def is_triggered_by(self, topic: str) -> bool:
        """Return whether a topic carries one of the model's values."""
        for matches in self._matchers:  # noqa: SIM110 - `any` would make a generator for each message
            if matches(topic):
                return True
        return False

    def hear(self, batch: BatchEvent) -> None:
        """Trigger the model if a batch that the world has applied changes one of its values."""
        if not self._matchers:
            return
        messages = []
        for message, outcome in zip(batch.messages, batch.outcomes, strict=True):
            if not self.is_triggered_by(message.topic):
                continue
            if is_new_reading(message, outcome):
                messages.append(message)
            elif outcome in {Outcome.INVALID, Outcome.FAILED}:
                self._context.note_invalid(message.topic)
        if not messages:
            return
        # The model's own results must not trigger it, or it would run in an endless loop.
        runs = any(message.topic != self._context.results_topic for message in messages)
        self._note_arrival()
        if self._hearing is not None:
            try:
                runs = self._hearing.hear(messages, self._context.world.snapshot()) and runs
            except Exception as error:  # noqa: BLE001 - users' features may raise anything
                self._context.refuse(self._record_error(error))
                return
        replaced = len(messages) - len({message.topic for message in messages}) if runs else 0
        self._context.note_readings(replaced)
        for message in messages:
            reading_id = (
                id_in(message.payload) if message.topic != self._context.results_topic else None
            )
            if reading_id is not None or message.topic == self._cause[0]:
                self._cause = message.topic, reading_id
        cause = self._cause
        while runs:
            self._cause = cause  # one reading may complete several windows
            self._trigger_for(messages)
            runs = self.has_step and self._advance()

    def note_lost(self, topic: str, *, leaves_pause: bool = False) -> None:  # noqa: B027 - optional
        """Record that an input message was lost. `leaves_pause` says that the loss shows as a pause in arrivals."""

    @property
    def discarded(self) -> int:
        """The number of readings that windows have removed before the model ran on them."""
        return 0

    def _note_arrival(self) -> None:  # noqa: B027 - optional
        """Record that a message with one of the model's values has arrived."""

    def _advance(self) -> bool:
        """Advance the sliding windows by one step if enough data is buffered. Return whether any advanced."""
        return False

    def latency_from_ns(self, filled: FilledInput) -> int:
        """Return where a decision's measured latency starts. It serves statistics only, and limits nothing."""
        return filled.age.captured_ns

    def missing(self) -> str:
        """Describe the values that the features are waiting for; empty if none is missing."""
        if self._fitting is None:
            return ""
        try:
            return str(self._fitting.missing(self._context.world.snapshot()))
        except Exception as error:  # noqa: BLE001 - users' features may raise anything
            return self._record_error(error)

    def stalled(self) -> str:
        """Describe a sliding window whose readings stopped before it was full; empty if there is none."""
        return ""

    def problems(self) -> Iterable[ProblemFinding]:
        """Return warnings about the inputs, for conditions that do not make an inference fail."""
        return ()

    @property
    def problem(self) -> str:
        """The last error of the features; empty if there was none."""
        return self._error

    def _trigger_for(self, messages: Sequence[Delivered]) -> None:
        """Trigger the model for new values. The age of its result counts from when the first one was published."""
        self._trigger(0 if messages[0].retained else messages[0].published_ns)

    def _trigger(self, published_ns: int = 0) -> None:
        now_ns = time.monotonic_ns()
        travelled_ns = now_ns - published_ns if published_ns else 0
        self._context.submit(Trigger(Observation(now_ns, None), travelled_ns=travelled_ns))

    def _record_error(self, error: Exception) -> str:
        """Record and log an exception from the features, and return its description."""
        self._error = reason_of(error)
        if self._error not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(self._error)
            device = self._context.local_device.device
            logger.error("%s: the features failed: %s", device, traceback_of(error))
        return self._error
