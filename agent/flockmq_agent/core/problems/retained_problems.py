"""Problems with retained values that all devices agree on, but that may be wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.core.problems.disagreement import some_of
from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_broker.api.node import MeshStatistics

DELETION_NAMED_S: Final = 24 * 3600.0
"""How long a deletion with a future stamp is reported. Deleting the topic is the remedy, so it must end the problem."""
SETTLED_S: Final = 3.0
"""Time that a device gets to learn the time from its first neighbour."""


def lost_writes(device: str, kind: str, names: Collection[str]) -> ProblemFinding:
    """Return the problem that a device's writes to some topics or counters may have lost by their early dates."""
    return ProblemFinding(
        "values",
        f"an older write may have replaced a newer one on {some_of(names)}",
        f"{device} wrote these {kind} while its clock was behind, and the later date wins",
        f"write the right values again; the log of {device} has the replaced ones. To prevent this, give the boards "
        "RTC batteries or a time server, or write each key at one device only",
        about=f"early {kind} of {device}",
    )


class RetainedProblems:
    """Reports the topics with stamps in the future, with lost writes, or with a value that may have been deleted."""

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
        unordered = [
            topic
            for topic in mesh.ahead
            if now_s - self._deleted_s.get(topic, now_s) < DELETION_NAMED_S
        ]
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
        if mesh.lost_writes:
            yield lost_writes(mesh.device, "values", mesh.lost_writes)
        if mesh.returned:
            yield ProblemFinding(
                "values",
                f"a deleted value may have returned on {some_of(mesh.returned)}",
                "a device has supplied values so old that the fleet no longer remembers whether they were deleted",
                "delete each of these values, or publish it again if it is right",
                about="returned values",
            )
