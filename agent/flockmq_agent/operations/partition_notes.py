"""The problem that says that a `set`, a `clear` or a removal has acted before its device had caught up.

A device that knows of no other may be the first of its fleet, which has missed nothing. So it remembers the names, and
lists the problem only if it finds writes of other devices there once it has caught up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.contract.operations import Operation
    from flockmq_broker.api.node import StoredValues

SUBJECTS_MAX: Final = 1_024
"""The latest names that a device without a fleet remembers: over three times its limits for counters and sets."""
_STORED: Final = "partition at stop"
"""The name of the stored value that carries the problem's text from a stop to the next start."""


class PartitionNotes:
    """The operations of one device that may have missed the writes of others."""

    def __init__(self, stored: StoredValues) -> None:
        self._stored = stored
        self.problem: ProblemFinding | None = None
        """Names the latest of these operations."""
        self._without_fleet: dict[str, Operation] = {}
        """By subject, the latest last."""

    def note(self, operation: Operation, *, has_fleet: bool) -> None:
        """Record an operation that has undone writes before the device had caught up."""
        if has_fleet:
            self._report(f"`{operation.verb}` on {operation.subject} has acted as in a partition")
            return
        store_newest(self._without_fleet, operation.subject, operation, SUBJECTS_MAX)

    def review(self, others_have_written: Callable[[Operation], bool]) -> None:
        """Check the operations from the time without a fleet. Call this when the device has caught up."""
        for operation in filter(others_have_written, self._without_fleet.values()):
            self.note(operation, has_fleet=True)
        self._without_fleet.clear()

    def keep_for_next_start(self) -> None:
        """Store the problem, since nobody reads the status of a device that is stopping."""
        if self.problem is not None:
            self._stored.set(_STORED, self.problem.what.encode())

    def restore(self) -> None:
        """List the problem that the last stop has stored."""
        for what in self._stored.restored(_STORED).values():
            self._report(what.decode(errors="replace"))
            self._stored.set(_STORED, None)

    def _report(self, what: str) -> None:
        self.problem = ProblemFinding(
            "partition", what,
            "the device had not caught up, so the operation may have missed what other devices had written meanwhile",
            "check the value once the device has caught up, and repeat the operation if needed", NOTE,
            times=self.problem.times + 1 if self.problem else 1,
        )  # fmt: skip
