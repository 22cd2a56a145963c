"""The interface of sensors.

`[sensor] factory` in device.toml names a `make(device, options)` that returns a `Sensor`, or raises `SensorError` if
an option is invalid or the source does not exist.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, runtime_checkable

from flockmq_agent.contract.text.names import UNNAMED

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

__all__ = [
    "BLIND",
    "HUNG",
    "IMPAIRED",
    "SENSOR_NAME",
    "UNNAMED",
    "AmbiguousKey",
    "ChecksModel",
    "FloorDetection",
    "FloorPlace",
    "FloorScan",
    "KnowsName",
    "Observation",
    "Reporting",
    "Sensor",
    "SensorReport",
    "Sighting",
    "silent_sensors",
]


SENSOR_NAME: Final = "junction"
"""The default name of a reading in its topic."""
WORKING_STATES: Final = ("delivering", "starting", "opening")
"""States of a sensor that need no attention."""
HUNG: Final = "hung"
"""The state of a sensor that has stopped reporting what it sees."""
BLIND: Final = "blind"
"""The state of a sensor all of whose sightings are refused."""
IMPAIRED: Final = "impaired"
"""The state of a camera whose frames do not show its ground. It reports the problem itself."""


class Sighting(NamedTuple):
    """An obstacle that the sensor sees now."""

    id: str
    """The sensor's id for the obstacle, such as `Person_7`; the same from one observation to the next. In topics it
    becomes `person-7`. It may be empty for a detection with a position, which the device's tracker then follows."""
    kind: str
    """The obstacle's class, 1 to 32 characters."""
    approach: str
    """The direction in which the obstacle lies, at most 8 characters; may be empty."""
    distance_m: float
    """Distance from this device in metres, 0 to 10,000."""
    x_m: float | None = None
    y_m: float | None = None
    z_m: float | None = None
    """The obstacle's position in metres, if the sensor knows it."""
    frame: str = ""
    """The coordinate frame of `x_m`, `y_m` and `z_m`, such as `map`; at most 32 characters. Detections in one frame are
    fused into objects. `self` is relative to the sensor: x ahead, y to the left. Empty: the frame of `[floor]`."""
    zones: tuple[str, ...] = ()
    """Names of the zones that contain the obstacle, `[a-z0-9-]{1,32}`; at most 32."""
    error_m: float | None = None
    """The standard deviation of the position, if the sensor knows it."""
    velocity_mps: tuple[float, float] | None = None
    """The velocity along x and y, for obstacle events. On the map, the device measures it."""
    score: float | None = None
    """The detector's confidence, 0 to 1."""
    box: tuple[float, float, float, float] | None = None
    """Left, top, right and bottom in a camera's image, as fractions from 0 to 1."""
    box_velocity: tuple[float, float] | None = None
    """How fast the box moves to the right and downwards, in fractions of the image per second."""
    tracked: bool = False
    """Set by the device, for a detection that it has put on the map."""
    other_m: tuple[float, float] | None = None
    """A second x and y in `frame` at which the obstacle may be. Decisions allow for both."""


class FloorPlace(NamedTuple):
    """A position with its error, as in `FloorDetection`."""

    x_m: float
    y_m: float
    covariance: tuple[float, float, float]


class FloorDetection(NamedTuple):
    """One detection of one scan, in floor coordinates."""

    kind: str
    x_m: float
    y_m: float
    covariance: tuple[float, float, float]
    """The error of the position as xx, xy and yy, in m²."""
    id: str = ""
    """The id of the sighting that it belongs to, if any."""
    is_tracked: bool = False
    """Whether the same `id` is certain to be the same object."""
    is_weak: bool = False
    """Whether its score is so low that it may only continue an object."""
    other: FloorPlace | None = None
    """Where else the object may be, if its box is ambiguous."""
    is_cut_off: bool = False
    """Whether it is a target whose foot is below a robot's camera, so that its distance is a guess."""


class AmbiguousKey(NamedTuple):
    """A key of a message that may be about its positions, or may be the program's own data."""

    key: str
    kinds: tuple[str, ...] = ()
    """The class of each detection whose position it puts in doubt."""


class FloorScan(NamedTuple):
    """The details of a scan besides `Observation.sightings`. All coordinates are on the map."""

    pose: tuple[float, float, float] | None = None
    """The sensor's x, y and heading in radians during the scan; default: from `[floor]`."""
    covers: tuple[tuple[float, float], ...] | None = None
    """The polygon in which the scan would have found an object. The observer's keys in `[floor]` limit it further."""
    blind: tuple[tuple[tuple[float, float], ...], ...] = ()
    """Polygons within `covers` that the scan could not see."""
    kinds: tuple[str, ...] = ()
    """The classes that the sensor detects; empty: all."""
    frame: str = ""
    """The map's frame, on a device without `[floor]`."""
    detections: tuple[FloorDetection, ...] | None = None
    """A camera's raw detections, which the device tracks in place of `Observation.sightings`."""
    is_whole: bool = True
    """False if the scan does not show the rest of its view to be empty. It covers nothing; its detections count."""
    held_ms: float = 0.0
    """For a scan that repeats earlier measurements: how long before `captured_ns` the oldest was made. Its objects stay
    on the map, but it is evidence of that age."""
    moves_with_device: bool = False
    """Whether a camera's coordinates are relative to its mount if the device is a robot."""
    height_m: float = 0.0
    """How high above the ground the sensor is at least. It sees over lower shelves."""
    unplaced: tuple[str, ...] = ()
    """The class of each detection without a usable position; an empty text if that is unknown too. The sensor's view is
    then unwatched, whoever else covers it."""
    gone: tuple[str, ...] | None = None
    """For a sensor that says when an id has left: those that have since the last scan. Any other id that is no longer
    listed is lost. None: whatever is not listed has gone."""
    ambiguous: tuple[AmbiguousKey, ...] = ()
    """The ambiguous keys of a published scan. A sensor in Python has none."""
    small_kinds: tuple[str, ...] = ()
    """The classes of targets that are too small to be found in all of `covers`."""
    small_covers: tuple[tuple[float, float], ...] | None = None
    """The polygon within `covers` in which the scan would have found those; None if there is none."""


class Observation(NamedTuple):
    """A sensor's measurement at one moment."""

    captured_ns: int
    """The time of the measurement, from `time.monotonic_ns()`."""
    reading: Any
    """A mapping, msgspec struct or dataclass, published as one JSON object; None if there is no reading."""
    sightings: tuple[Sighting, ...] | None = None
    """All obstacles currently in sight; any obstacle that is not listed has gone. None: nothing is known about
    obstacles.

    Report them at least twice per `ttl_ms`, or they expire on the other devices."""
    name: str = SENSOR_NAME
    """The reading's name in its topic, `flock/v1/{site}/sensor/{device}/{name}`: up to 64 characters without
    `/`, `+` and `#`."""
    counts: tuple[tuple[str, int], ...] = ()
    """Increments for the fleet's counters, `flock/v1/{site}/count/{device}/{name}`, as (name, number). A negative
    number counts down. The same name may occur twice."""
    floor: FloorScan | None = None
    """The sensor's pose and coverage during this scan, if it knows them better than `[floor]`."""


class Sensor(Protocol):
    """A source of observations."""

    ttl_ms: int
    """How long other devices keep an obstacle that is not reported again."""

    def observations(self) -> AsyncIterator[Observation]:
        """Yield observations until the sensor stops. After any exception but SensorError, the method is called again.

        Raises:
            SensorError: The sensor cannot continue.
        """


class SensorReport(NamedTuple):
    """A sensor's state, for `flockmq status`."""

    source: str
    """The source that the sensor reads, without secrets."""
    state: str
    """`delivering` if all is well."""
    last_problem: str
    """The most recent problem, without secrets; empty if there was none."""
    counters: dict[str, int]
    runs_on: str = ""
    """The runtime of the sensor's model, and the reason if that is not an Edge TPU; empty without a model."""


@runtime_checkable
class ChecksModel(Protocol):
    """A sensor with a model, which `flockmq doctor` can check. Optional."""

    async def check_model(self) -> None:
        """Load the model once.

        Raises:
            SensorError: The model can never be used.
        """


@runtime_checkable
class KnowsName(Protocol):
    """A sensor whose output depends on the name that device.toml gives it. Optional."""

    def take_name(self, name: str) -> None:
        """Receive the sensor's name, which is empty if it has none. Called once before `observations`."""


@runtime_checkable
class Reporting(Protocol):
    """A sensor that reports its state. Optional."""

    def report(self) -> SensorReport:
        """Return the current state."""


def silent_sensors(states: Mapping[str, str]) -> list[str]:
    """Return the names of the sensors that are neither delivering nor starting, given the state of each."""
    return [name for name, state in states.items() if state not in WORKING_STATES]
