"""Problems with retained values that all devices agree on, but that may be wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.disagreement import some_of
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.floor.targets import DISMISSALS
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.api.node import MeshStatistics

DELETION_NAMED_S: Final = 24 * 3600.0
"""How long a deletion with a future stamp is reported. Deleting the topic is the remedy, so it must end the problem."""
SETTLED_S: Final = 3.0
"""Time that a device gets to learn the time from its first neighbour."""


class RetainedProblems:
    """Reports the topics with stamps in the future, or with a value that may have been deleted."""

    def __init__(self) -> None:
        self._deleted_s: dict[str, float] = {}
        """By topic: since when a deletion with a future stamp has been known."""

    def findings(self, mesh: MeshStatistics, now_s: float) -> Iterator[ProblemFinding]:
        """Yield the present problems."""
        self._deleted_s = {
            topic: self._deleted_s.get(topic, now_s)
            for topic, is_deleted in mesh.ahead.items()
            if is_deleted
        }
        ahead = [
            topic
            for topic in mesh.ahead
            if now_s - self._deleted_s.get(topic, now_s) < DELETION_NAMED_S
            and classify(topic).name != "lesson"  # it has one writer, whose stamps only rise
        ]
        unordered = [topic for topic in ahead if not _is_of_map(topic)]
        if len(unordered) < len(ahead):
            yield ProblemFinding(
                "values",
                "the map can be out of date after a network split",
                "a device's clock was ahead when it changed the map, or this device's clock is behind",
                "set any clock that is still wrong; observers correct the map wherever they look again, and this "
                "note ends when real time reaches the wrong timestamps",
                NOTE,
                about="map from the future",
                after_s=SETTLED_S,
            )
        if unordered:
            yield ProblemFinding(
                "values",
                f"an older write can replace a newer one on {some_of(unordered)}",
                "a device's clock was ahead when it wrote these values, or this device's clock is behind",
                "set the clocks, and check these values; if they stay listed, delete them and use other topics, or "
                "write each at one device only",
                about="stamps from the future",
                after_s=SETTLED_S,
            )
        if mesh.returned:
            yield ProblemFinding(
                "values",
                f"a deleted value may have returned on {some_of(mesh.returned)}",
                "a device has supplied values so old that the fleet no longer remembers whether they were deleted",
                "delete each of these values, or publish it again if it is right",
                about="returned values",
            )


def _is_of_map(topic: str) -> bool:
    """Return whether a topic is a landmark or a dismissal. flockmq chooses these topics and their writers itself."""
    levels = topic.split("/")
    is_dismissal = levels[:2] == ["flock", "v1"] and levels[3:-1] == ["table", DISMISSALS]
    return is_dismissal or classify(topic).name == "landmark"
