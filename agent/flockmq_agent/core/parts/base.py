"""`Part`, the interface of a device's features.

A part is a class in a file of its own, with a row in the `part_table.py` of its package. Its constructor receives
the device's `PartContext` (`context.py`), and it overrides the methods that it needs. All methods are called on the
device's event loop. Parts send each other the events of `events.py`. `supervisor.py` describes what happens if a part
fails.

A part that must call another asks for it by type: `context.parts.require(StatusPart)`, or `find` if the device may lack
it. So mypy and import-linter see the dependency. Where the layers forbid that import, the part asks for a protocol from
`protocols.py`. An `Observer` hears the same events as parts, and offers its *drills* through a part. These are the
faults that the dashboard can trigger.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.problems.finding import ProblemFinding

Listeners: TypeAlias = "Mapping[Any, Callable[..., None]]"
PartTasks: TypeAlias = "Mapping[str, Callable[[], Awaitable[None]]]"
Drills: TypeAlias = "Mapping[str, Callable[[str], None]]"
CurrentValues: TypeAlias = "Iterable[tuple[str, bytes, int]]"


class Part:
    """A feature of a device."""

    def listens(self) -> Listeners:
        """Return the part's listeners, keyed by topic class, by a filter below `local/`, or by event type.

        A listener for a topic class, such as `sensor`, or for a filter receives each message of this site and the
        `Outcome` of applying it to the world. A listener for an event type receives the event.
        """
        return {}

    def subscribes(self) -> Iterable[str]:
        """Return the prefixes of the users' topics that the part needs in a `BatchEvent`, or for the class `other`.

        The built-in agent gets only these and flockmq's own topics, so that other messages cost it nothing. This is
        asked once. A part that listens to `other` and names no prefix gets all topics.
        """
        return ()

    def reads(self, topic: str) -> bool:  # noqa: ARG002 - subclasses use the argument
        """Return whether the part needs every report, pose, result or command on another device's topic.

        In a hall it otherwise gets only samples. Ground is declared in the world's `floor_state.needs` instead.
        """
        return False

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

    def current(self, topic_filter: str) -> CurrentValues:  # noqa: ARG002 - subclasses use the argument
        """Return topic, payload and QoS of the messages that a new subscriber receives besides retained values."""
        return ()

    def routes(self, routes: HttpRoutes) -> None:
        """Add the part's routes to the HTTP server, if the device has one."""

    def drills(self) -> Drills:
        """Return the fault injections that operators may trigger on the page, by name.

        Each function receives the name of the targeted device or model.
        """
        return {}
