"""The `Features` protocol: code that builds a model's input from observations and the world.

`[model] features` in device.toml names a `make(device, options)` that returns an object with the methods of `Features`.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, runtime_checkable

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from numpy.typing import ArrayLike

    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.core.interfaces.sensor import Observation
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.paths import ValuePath
    from flockmq_broker.api.topics import Delivered

__all__ = [
    "INSTEAD",
    "Features",
    "FitsModel",
    "FollowsValues",
    "GivesInputs",
    "HearsMessages",
    "InputOrigin",
    "Judge",
    "Judged",
    "KnowsDoubt",
    "MeasuresOutcome",
    "UsesOtherSites",
]

INSTEAD: Final = {"fill": "inputs"}
"""Required methods and their substitutes: features need no `fill` if they have `inputs`."""
PENDING_MAX: Final = 256
"""Maximum forecasts that wait for their outcome. Clock jumps may cause more than `SAMPLES_PER_HORIZON`."""
SAMPLES_PER_HORIZON: Final = 128
"""Forecasts that are scored per horizon. With a horizon of 30 s and four readings a second, that is all of them."""

LATE_MAX: Final = 0.1
"""How late a reading may be, as a fraction of the horizon, and still count as a forecast's outcome. Readings rarely
come at the exact second of a forecast, and the values hardly change within this time."""


class Features(Protocol):
    """Fills a model's input."""

    horizon_s: float
    """How far ahead the model forecasts."""

    def note(self, observation: Observation, world: Snapshot) -> bool | None:
        """Record an observation and the world at that moment. Called for each observation, in order.

        With `program_readings` in `[model]`, or on a device without sensors, a reading that a client or program
        publishes in this device's name is an observation, too.

        Return False if the observation is not meant for the model; no inference runs then.
        """

    def fill(self, into: FloatArray) -> None:
        """Overwrite all of `into`, float32 of the model's input shape.

        Raises:
            ValueError: `into` has another shape than these features.
        """

    def state_age_ns(self) -> int:
        """Return the age of the oldest value from another device that was used; 0 if there was none."""


class GivesInputs(Protocol):
    """Features that provide `inputs` instead of `fill`, for models with several inputs or rows, or other dtypes."""

    def inputs(self) -> Mapping[str, ArrayLike]:
        """Return the values of each input, by its name in the model's file.

        Called just before the model runs. Where the file leaves the number of rows open, up to 256 are possible.

        Raises:
            ValueError: A value is missing, so no inference runs.
        """


@runtime_checkable
class FollowsValues(Protocol):
    """Features with `inputs` that use values of the fleet instead of this device's sensor. Optional.

    The model runs when a message with one of the values arrives. `note` is called just before, with an observation that
    has no reading.
    """

    paths: Sequence[ValuePath]


@runtime_checkable
class HearsMessages(Protocol):
    """Features with `paths` that need each message, not only the newest values. Optional."""

    def hear(self, messages: Sequence[Delivered], world: Snapshot) -> bool:
        """Process the messages that have values at `paths`, in order. Return whether the model should run."""


@runtime_checkable
class FitsModel(Protocol):
    """Features with `inputs` that adapt to the model's input tensors. Optional."""

    oldest: str
    """A human-readable name of the oldest value in `inputs`."""

    def missing(self, world: Snapshot) -> str:
        """Describe the values that `inputs` needs and the world lacks; empty if it lacks none."""

    def fit(self, tensors: Sequence[TensorInfo]) -> None:
        """Adapt to the input tensors of the model for which `inputs` is called next.

        Raises:
            ValueError: These features do not fit the model.
        """


@runtime_checkable
class MeasuresOutcome(Protocol):
    """Features whose forecasts can be compared with what was measured later. Optional."""

    def outcome(self, observation: Observation) -> Sequence[float]:
        """Return the measured values that the model forecasts, in the order of its output."""


@runtime_checkable
class KnowsDoubt(Protocol):
    """Features that can rate the uncertainty of an output, for `teacher` in [ask]. Optional."""

    def doubt(self, output: FloatArray) -> float:
        """Return the uncertainty of an output; larger is less certain.

        By default, its two best classes are compared.
        """


@runtime_checkable
class UsesOtherSites(Protocol):
    """Features that use readings of other sites (docs/features/sites.md). Optional."""

    topics_of_other_sites: Sequence[str]
    """The readings' topics, such as `flock/v1/north/sensor/j-6-1/junction`. In `Snapshot`, that device is
    `north/j-6-1`."""


class InputOrigin(NamedTuple):
    """The timing of the data from which a model's input was built."""

    captured_ns: int
    """When the reading was captured, on the monotonic clock."""
    state_age_ns: int
    """The age of other devices' state in the input."""
    tick_s: float
    """The second of the observation."""
    horizon_s: float


class Judged(NamedTuple):
    """The error of a forecast: sums of absolute errors over `values` values."""

    error: float
    persistence_error: float
    """The error of the persistence baseline, which forecasts that nothing changes."""
    values: int


class Judge:
    """Scores forecasts against the values that were later measured."""

    def __init__(self, horizon_s: float) -> None:
        self._horizon_s = horizon_s
        self._pending: deque[tuple[float, Sequence[float], Sequence[float]]] = deque()
        self._slot = -1.0
        """The time slot of the last stored forecast. A horizon has `SAMPLES_PER_HORIZON` slots."""
        self.due_s = 0.0
        """The second that the last scored forecast was made for."""

    def forecast(self, made_at_s: float, now: Sequence[float], forecast: Sequence[float]) -> None:
        """Store a forecast, made at second `made_at_s` when the values were `now`.

        With a long horizon only a sample is stored, at the same seconds for every version of a model.
        """
        if self._horizon_s <= 0:
            return
        slot = made_at_s * SAMPLES_PER_HORIZON // self._horizon_s
        if slot != self._slot and len(self._pending) < PENDING_MAX:
            self._slot = slot
            self._pending.append((made_at_s + self._horizon_s, tuple(now), tuple(forecast)))

    def came(self, at_s: float, truth: Sequence[float]) -> Judged | None:
        """Score the last forecast for second `at_s` or shortly before against `truth`; None if there was none."""
        judged: Judged | None = None
        # A forecast that is due more than one horizon ahead was made before the clock was set back.
        while self._pending and not at_s < self._pending[0][0] <= at_s + self._horizon_s:
            due_s, then, forecast = self._pending.popleft()
            in_time = 0 <= at_s - due_s <= LATE_MAX * self._horizon_s
            if in_time and len(forecast) == len(truth) == len(then):
                self.due_s = due_s
                judged = Judged(
                    sum(abs(f - t) for f, t in zip(forecast, truth, strict=True)),
                    sum(abs(p - t) for p, t in zip(then, truth, strict=True)),
                    len(truth),
                )
        return judged
