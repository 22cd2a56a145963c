"""The records of stops, as they are stored and sent, in JSON. Later releases may only add fields with defaults."""

from typing import Annotated, Final, Literal

import msgspec

SERVICE: Final = "flockmq-stops"
COUNT_MAX: Final = 2_000
"""Most records in one answer: more than a minute can have."""

State = Literal["stop", "fallback", "go"]
_Time = Annotated[int, msgspec.Meta(ge=0, le=2**47)]
"""Milliseconds since 1970, within the years that a date can have."""


class SceneObject(msgspec.Struct, frozen=True):
    """An object of the cautious view, at its place that is nearest to the device."""

    name: str
    kind: str
    position: tuple[float, float]
    velocity: tuple[float, float]
    error_m: float
    distance_m: float | None
    observers: list[str]
    is_lost: bool


class SceneObserver(msgspec.Struct, frozen=True):
    """An observer, and the age of its newest scan. Polygons are lists of x and y in turn."""

    name: str
    age_ms: int
    flaw: str
    """`failed`, `blind` or `late`; empty if its scan counted."""
    outline: list[float]
    blind: list[list[float]]


class SceneZone(msgspec.Struct, frozen=True):
    """A zone that an input reads. Its `count` is None while it is not watched."""

    name: str
    outline: list[float]
    count: float | None
    least: float | None


class Scene(msgspec.Struct, frozen=True):
    """What a device knew of the floor around it."""

    frame: str
    pose: list[float] | None
    objects: list[SceneObject]
    more_objects: int
    observers: list[SceneObserver]
    zones: list[SceneZone]


class StopRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """A command has entered a state, its fallback has another reason, or somebody has released it."""

    at_ms: _Time
    topic: str
    state: State
    value: float
    why: str = ""
    model: str = ""
    """The name and version of the model that gave the newest result."""
    inputs: dict[str, list[float | None]] = {}
    """The first numbers of each input of that result; None for one that was not finite."""
    inputs_age_ms: int = 0
    scene: Scene | None = None
    is_brief: bool = False
    """Whether inputs and scene were left out, to limit disk writes."""
    skipped: int = 0
    """How many changes of the command before this one were left out for the same reason."""
    released_by: str = ""
    """Who has released the robot. Such a record is no change: it has the state in which the command was."""


class StopsQuery(msgspec.Struct, frozen=True):
    """Asks for a device's newest records before a time."""

    device: Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9-]{1,32}\Z")]
    before_ms: _Time = 2**47
    count: Annotated[int, msgspec.Meta(ge=1, le=COUNT_MAX)] = 20


class StopsAnswer(msgspec.Struct, frozen=True):
    """The records for a query, the oldest first, or why there are none."""

    query: StopsQuery
    records: list[StopRecord] = []
    problem: str = ""
