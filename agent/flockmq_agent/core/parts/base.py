"""`Part`, the interface of a device's features, and the events that parts send to each other.

A part is a class in a folder of its own, with a row in `PARTS` of `flockmq_agent/device.py`. Its constructor receives
the device's `PartContext`, and it overrides the methods that it needs. All methods are called on the device's event
loop. `supervisor.py` describes what happens if a part fails.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.interfaces.sensor import Observation
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.world.outcomes import Outcome
    from flockmq_broker.api.topics import Delivered

__all__ = [
    "BatchEvent",
    "CountEvent",
    "CurrentValues",
    "DecisionEvent",
    "Drills",
    "ForecastScoredEvent",
    "LinkChangedEvent",
    "Listeners",
    "ModelActiveEvent",
    "NoteEvent",
    "ObservationEvent",
    "ObstaclePublishedEvent",
    "OffersChangedEvent",
    "Part",
    "PartTasks",
    "ReportEvent",
    "SilentReadingsEvent",
]

Listeners: TypeAlias = "Mapping[Any, Callable[..., None]]"
PartTasks: TypeAlias = "Mapping[str, Callable[[], Awaitable[None]]]"
Drills: TypeAlias = "Mapping[str, Callable[[str], None]]"
CurrentValues: TypeAlias = "Iterable[tuple[str, bytes, int]]"


class Part:
    """A feature of a device."""

    def listens(self) -> Listeners:
        """Return the part's listeners, keyed by topic class or by event type.

        A listener for a topic class, such as `sensor`, receives each message and the `Outcome` of applying it to the
        world. A listener for an event type receives the event.
        """
        return {}

    async def start(self) -> None:
        """Do the work that must finish before the device counts as started. The node is already running."""

    def runs(self) -> PartTasks:
        """Return the part's background tasks by log name. They begin after `start` and are cancelled before `stop`."""
        return {}

    async def stop(self) -> None:
        """Release the part's resources. May be called without `start`; the node and earlier parts still work."""

    def report(self, report: dict[str, Any]) -> None:
        """Add the part's state to the report that `flockmq status` shows.

        The state is a struct of `reports/fields.py`, or plain values.
        """

    def problems(self) -> Iterable[ProblemFinding]:
        """Return the part's current problems, each with its remedy."""
        return ()

    def resources(self, resources: Resources) -> Resources:
        """Return the device's `Resources` message with this part's fields filled in."""
        return resources

    def names(self) -> Mapping[str, Collection[str]]:
        """Return the names under which the part publishes retained values, by topic class.

        The device deletes its retained values under names that no part returns.
        """
        return {}

    def current(self, topic_filter: str) -> CurrentValues:  # noqa: ARG002 - for those that override it
        """Return topic, payload and QoS of the messages that a new subscriber receives besides retained values."""
        return ()

    def routes(self, routes: HttpRoutes) -> None:
        """Add the part's routes to the HTTP server, if the device has one."""

    def drills(self) -> Drills:
        """Return the fault injections that operators may trigger on the page, by name.

        Each function receives the name of the targeted device or model.
        """
        return {}


class PartEvent(msgspec.Struct, frozen=True):
    """Base class of the events between parts. A named tuple would take three times the memory for each event type."""


class BatchEvent(PartEvent, frozen=True):
    """A batch of messages has been applied to the world."""

    messages: Sequence[Delivered]
    outcomes: Sequence[Outcome]


class LinkChangedEvent(PartEvent, frozen=True):
    """A link to a neighbour has gone up or down."""

    peer: str
    up: bool


class ObservationEvent(PartEvent, frozen=True):
    """A sensor of this device has produced an observation."""

    observation: Observation


class SilentReadingsEvent(PartEvent, frozen=True):
    """Lists the readings that this device's sensors have stopped producing. Emitted periodically."""

    readings: Sequence[str]


class CountEvent(PartEvent, frozen=True):
    """A sensor of this device adds to the fleet's counters, or has seen new obstacles."""

    counts: Sequence[tuple[str, int]]


class ObstaclePublishedEvent(PartEvent, frozen=True):
    """An obstacle event of this device has been stored."""

    key: str
    """origin/id/version/state."""
    published_ns: int


class DecisionEvent(PartEvent, frozen=True):
    """The device's own model has produced a result."""

    latency_ns: int
    """Time from the capture of the reading to the result."""


class ForecastScoredEvent(PartEvent, frozen=True):
    """A forecast was compared with the actual outcome. The errors are sums over `values` values."""

    error: float
    persistence_error: float
    values: int


class ModelActiveEvent(PartEvent, frozen=True):
    """A model version has started to run on this device."""

    name: str
    version: str
    sha256: str


class OffersChangedEvent(PartEvent, frozen=True):
    """The models that this device serves to others have changed, so `Resources` must be published at once."""


class NoteEvent(PartEvent, frozen=True):
    """A line of text for the event list on the status page."""

    text: str


class ReportEvent(PartEvent, frozen=True):
    """The device has published its status report, which happens every second."""

    report: Mapping[str, Any]
