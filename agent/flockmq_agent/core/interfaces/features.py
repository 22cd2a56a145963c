"""Features: what fills a model's input from observations and the world.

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
    from flockmq_broker.topics.delivered import Delivered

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
"""Features need no `fill` if they have `inputs`."""
PENDING_MAX: Final = 256
"""Forecasts whose time has not come. Clocks that jump may cause more than KEPT."""
KEPT: Final = 128
"""Forecasts per horizon that are compared: all, with a horizon of 30 s and four readings a second."""

LATE_MAX: Final = 0.1
"""Readings rarely come at the exact second of a forecast. The next one counts if it is later by at most this share of
the horizon, since the values have hardly changed."""


class Features(Protocol):
    """Fills a model's input."""

    horizon_s: float
    """How far ahead the model forecasts."""

    def note(self, observation: Observation, world: Snapshot) -> bool | None:
        """Take in an observation and the world at that moment; called for each observation, in order.

        Return False if the observation is not for the model: then no inference runs.
        """

    def fill(self, into: FloatArray) -> None:
        """Overwrite all of `into`, float32 of the model's input shape.

        Raises:
            ValueError: `into` has another shape than these features.
        """

    def state_age_ns(self) -> int:
        """Return the age of the oldest value from another device that was used; 0 if there was none."""


class GivesInputs(Protocol):
    """Features for any model: with several inputs, other numbers than float32, or several rows. Instead of `fill`."""

    def inputs(self) -> Mapping[str, ArrayLike]:
        """Return the values of each input, by its name in the model's file.

        Called just before the model runs. Where the file leaves the number of rows open, up to 256 are possible.

        Raises:
            ValueError: A value is missing, so no inference runs.
        """


@runtime_checkable
class FollowsValues(Protocol):
    """Features with `inputs` that use values of the fleet instead of this device's sensor. Optional.

    The model runs when a message with one of the values arrives. `note` is called just before, with an observation
    without a reading.
    """

    paths: Sequence[ValuePath]


@runtime_checkable
class HearsMessages(Protocol):
    """Features with `paths` that need each message, not only the newest values. Optional."""

    def hear(self, messages: Sequence[Delivered], world: Snapshot) -> bool:
        """Take in messages with values at `paths`, in order. Return whether the model should run."""


@runtime_checkable
class FitsModel(Protocol):
    """Features with `inputs` that depend on what the model takes. Optional."""

    oldest: str
    """Names the oldest value in `inputs`, for people."""

    def missing(self, world: Snapshot) -> str:
        """Describe what is missing for `inputs` now, for people; empty if nothing is."""

    def fit(self, tensors: Sequence[TensorInfo]) -> None:
        """Take in the inputs of the model for which `inputs` is called next.

        Raises:
            ValueError: These features do not fit it.
        """


@runtime_checkable
class MeasuresOutcome(Protocol):
    """Features whose forecasts can be compared with what was measured later. Optional."""

    def outcome(self, observation: Observation) -> Sequence[float]:
        """Return the measured values that the model forecasts, in the order of its output."""


@runtime_checkable
class KnowsDoubt(Protocol):
    """Features that can tell how unsure an answer is, for `teacher` in [ask]. Optional."""

    def doubt(self, output: FloatArray) -> float:
        """Return how unsure an output is; larger is less sure. By default the two best classes of it are compared."""


@runtime_checkable
class UsesOtherSites(Protocol):
    """Features that use readings of other sites (docs/sites.md). Optional."""

    topics_of_other_sites: Sequence[str]
    """Their topics, such as `flock/v1/north/sensor/j-6-1/junction`. In `Snapshot`, their device is `north/j-6-1`."""


class InputOrigin(NamedTuple):
    """Where an input comes from, for a device that decides about it."""

    captured_ns: int
    """When the reading was captured, on the monotonic clock."""
    state_age_ns: int
    """The age of the state of other devices in it."""
    tick_s: float
    """The second of the observation."""
    horizon_s: float


class Judged(NamedTuple):
    """The error of a forecast: sums of absolute errors over `values` values."""

    error: float
    persistence_error: float
    """Of the forecast that everything stays as it is."""
    values: int


class Judge:
    """Compares forecasts with what was measured at their time."""

    def __init__(self, horizon_s: float) -> None:
        self._horizon_s = horizon_s
        self._pending: deque[tuple[float, Sequence[float], Sequence[float]]] = deque()
        self._part = -1.0
        """The part of time, of KEPT in a horizon, to which the last forecast belongs."""
        self.due_s = 0.0
        """The second that the last compared forecast was for."""

    def forecast(self, made_at_s: float, now: Sequence[float], forecast: Sequence[float]) -> None:
        """Remember a forecast, made at second `made_at_s` when the values were `now`.

        With a long horizon only some are remembered. They are those of the same seconds for every version of a model.
        """
        if self._horizon_s <= 0:
            return
        part = made_at_s * KEPT // self._horizon_s
        if part != self._part and len(self._pending) < PENDING_MAX:
            self._part = part
            self._pending.append((made_at_s + self._horizon_s, tuple(now), tuple(forecast)))

    def came(self, at_s: float, truth: Sequence[float]) -> Judged | None:
        """Return the error of the last forecast for second `at_s` or shortly before; None if there was none."""
        judged: Judged | None = None
        # A forecast for a later second than possible was made before the clock was set back.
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
