"""What each part of a device may do, and the events by which parts tell each other what happens.

A part is a class in a folder of its own, with a row in `PARTS` of `flockmq_agent/device.py`. It is created with the
device's `Home`, and overrides what it needs. All is called on the device's event loop. `supervisor.py` says what
happens if a part fails.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.interfaces.sensor import Observation
    from flockmq_agent.core.problems.finding import Found
    from flockmq_agent.world.outcomes import Outcome
    from flockmq_broker.topics.delivered import Delivered

__all__ = [
    "Batch",
    "Counted",
    "Current",
    "Decided",
    "Drills",
    "Judged",
    "LinkChanged",
    "Listeners",
    "ModelRuns",
    "Note",
    "Observed",
    "ObstaclePublished",
    "OffersChanged",
    "Part",
    "Reported",
    "Runs",
    "Silent",
]

Listeners: TypeAlias = "Mapping[Any, Callable[..., None]]"
Runs: TypeAlias = "Mapping[str, Callable[[], Awaitable[None]]]"
Drills: TypeAlias = "Mapping[str, Callable[[str], None]]"
Current: TypeAlias = "Iterable[tuple[str, bytes, int]]"


class Part:
    """A feature of a device."""

    def listens(self) -> Listeners:
        """Return the functions to call, by topic class or by type of event.

        That of a topic class, such as `sensor`, gets each message and what the world did with it. That of an event gets
        the event.
        """
        return {}

    async def start(self) -> None:
        """Do what must be done before the device counts as started. The node runs."""

    def runs(self) -> Runs:
        """Return its tasks, by their names in the log. They begin after `start`, and are cancelled before `stop`."""
        return {}

    async def stop(self) -> None:
        """Close what it has opened; also called without `start`. The node and the parts before it still work."""

    def report(self, report: dict[str, Any]) -> None:
        """Add its state to the report for `flockmq status`: a struct of `reports/fields.py`, or plain values."""

    def problems(self) -> Iterable[Found]:
        """Return what is wrong now, and what to do."""
        return ()

    def resources(self, resources: Resources) -> Resources:
        """Return what the device tells others about itself, with the fields of this part."""
        return resources

    def names(self) -> Mapping[str, Collection[str]]:
        """Return the names under which it publishes retained values, by topic class. The device deletes all others."""
        return {}

    def current(self, topic_filter: str) -> Current:  # noqa: ARG002 - for those that override it
        """Return topic, payload and QoS of what a new subscriber gets besides retained values."""
        return ()

    def routes(self, routes: HttpRoutes) -> None:
        """Add its routes to the HTTP server, if the device has one."""

    def drills(self) -> Drills:
        """Return what operators may ask for on the page, by name. Each gets the device or model that it is about."""
        return {}


class Event(msgspec.Struct, frozen=True):
    """Something that one part tells the others. A named tuple would take three times the memory for each kind."""


class Batch(Event, frozen=True):
    """Messages have arrived together, and the world has them."""

    messages: Sequence[Delivered]
    outcomes: Sequence[Outcome]


class LinkChanged(Event, frozen=True):
    """A link to a neighbour has gone up or down."""

    peer: str
    up: bool


class Observed(Event, frozen=True):
    """A sensor of this device has given an observation."""

    observation: Observation


class Silent(Event, frozen=True):
    """Which readings of this device's sensors no longer come; told regularly."""

    readings: Sequence[str]


class Counted(Event, frozen=True):
    """A sensor of this device adds to the fleet's counters, or obstacles have come into its sight."""

    counts: Sequence[tuple[str, int]]


class ObstaclePublished(Event, frozen=True):
    """An obstacle event of this device is stored."""

    key: str
    """origin/id/version/state."""
    published_ns: int


class Decided(Event, frozen=True):
    """The device's own model has given a result."""

    latency_ns: int
    """From the capture of the reading."""


class Judged(Event, frozen=True):
    """A forecast was compared with what came true; errors are sums over `values` values."""

    error: float
    persistence_error: float
    values: int


class ModelRuns(Event, frozen=True):
    """A version of a model runs on this device."""

    name: str
    version: str
    sha256: str


class OffersChanged(Event, frozen=True):
    """The device runs other models for others than before, so its resources cannot wait."""


class Note(Event, frozen=True):
    """Something that belongs to the events on the page."""

    text: str


class Reported(Event, frozen=True):
    """The device has published its report, as it does each second."""

    report: Mapping[str, Any]
