"""`[sensor.scan]` and `[sensor.pose]` of device.toml."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.floor import OWN_FRAME, Coordinate
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.config.tables.types import ConfigTable
from flockmq_agent.sensors.client_messages import filter_problem

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

PAGE: Final = "docs/features/mappings.md"
TOPICS_MAX: Final = 16
"""Maximum filters of one mapping. An estimate."""
HOLD_S_MAX: Final = 600
"""The longest `hold_s`. A held scan gets twice as old, which a track report must be able to state."""


class Availability(ConfigTable, frozen=True):
    """`available`: where a source says whether it works."""

    topic: str
    """The topic of the source's status."""
    jq: str = '. == "online"'
    """Gives true if the source works. After any other result, its pose or coverage is invalid until it works again."""


class PositionOptions(ConfigTable, frozen=True):
    """`[sensor.pose]`: turns a product's messages into a robot's pose."""

    topics: Annotated[tuple[str, ...], Meta(min_length=1, max_length=TOPICS_MAX)]
    """The topics to read. Wildcards need `hold`, and so do several topics of a scan."""
    jq: str
    """The jq expression that turns a message into a scan or a pose."""
    available: Availability | Annotated[tuple[Availability, ...], Meta(max_length=TOPICS_MAX)] = ()
    """The source works unless one of these says otherwise."""
    frames: dict[str, tuple[Coordinate, Coordinate, float]] = msgspec.field(default_factory=dict)
    """For a source with maps of its own: the x, y and heading of each map's origin on flockmq's map, as in `{ hall =
    [2, 1, 1.57] }`. The expression must then give one of these names as `frame`."""

    @property
    def availabilities(self) -> tuple[Availability, ...]:
        """`available` as a list."""
        return self.available if isinstance(self.available, tuple) else (self.available,)


class ScanOptions(PositionOptions, frozen=True):
    """`[sensor.scan]`: turns a product's messages into the scans of an observer."""

    hold: Literal["id", "topic"] | None = None
    """For messages with only a part of the view: keeps the last value of each id, or of each topic. By default each
    message is a whole scan."""
    hold_s: Annotated[float, Meta(ge=0.1, le=HOLD_S_MAX)] | None = None
    """The time within which a working source sends a message, repeats each id, and reports each change."""
    camera: dict[str, Any] | None = None
    """For a fixed camera: the image's width and height in `pixels`, and a camera's keys `floor`, `lens`, `masks` and
    `heights_m`. Each detection then has a `box` in place of `x` and `y`: left, top, right and bottom in pixels."""


class MappingOptions(ConfigTable, frozen=True):
    """The keys in `[sensor]` that map another product's MQTT messages to positions. A sensor has one of them."""

    scan: ScanOptions | None = None
    """Makes the product an observer."""
    pose: PositionOptions | None = None
    """Gives a robot's pose."""


def read_position_options(options: Mapping[str, Any]) -> PositionOptions:
    """Return a sensor's `scan` or `pose`. Raises SensorError."""
    mapping = read_options(options, MappingOptions, PAGE)
    chosen = mapping.scan or mapping.pose
    if chosen is None or (mapping.scan and mapping.pose):
        raise SensorError(f"[sensor] needs either scan or pose; see {PAGE}")
    if problem := next(filter(None, _problems(chosen)), ""):
        raise SensorError(f"[sensor.{'scan' if mapping.scan else 'pose'}]: {problem}; see {PAGE}")
    return chosen


def _problems(options: PositionOptions) -> Iterator[str]:
    yield from map(filter_problem, options.topics)
    if len({availability.topic for availability in options.availabilities}) < len(
        options.availabilities
    ):
        yield "`available` lists a topic twice; join the conditions with `and` in one jq expression"
    for available in options.availabilities:
        yield filter_problem(available.topic)
        if _has_wildcard(available.topic):
            yield "the topic of `available` has a wildcard; specify the topic of this one source"
    for name, (_, _, heading) in options.frames.items():
        if not abs(heading) <= math.tau:
            yield f"the heading of {name} in frames is {heading:g}; give radians, within a turn"
    if OWN_FRAME in options.frames:
        yield f'`frames` has "{OWN_FRAME}"; place the observer with mount in [floor.observers] instead'
    has_wildcard = any(map(_has_wildcard, options.topics))
    if not isinstance(options, ScanOptions):
        if has_wildcard:
            yield "`topics` has a wildcard, which would mix vehicles; list the topics of this vehicle only"
    elif (options.hold is None) != (options.hold_s is None):
        yield "hold and hold_s belong together; give both"
    elif options.hold is None and (has_wildcard or len(options.topics) > 1):
        yield "the scans of several topics would replace each other; specify one topic, or add `hold`"
    elif options.camera is not None and options.frames:
        yield "it has both `camera` and `frames`; remove `frames`, and calibrate the camera on the floor"


def _has_wildcard(topic: str) -> bool:
    return "+" in topic or "#" in topic
