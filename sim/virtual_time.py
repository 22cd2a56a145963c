"""Virtual time: a heap of events, and a hash of everything that happens.

Events run in the order of (time, serial number), so a seed always gives the same run. Time jumps from one event to the
next. More than `events_max` events in a virtual second end the simulation, since the devices then never come to rest.
"""

from __future__ import annotations

import heapq
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["VirtualTime"]

START_NS: Final = 1_000 * MS
_SECOND_NS: Final = 1_000 * MS


class VirtualTime:
    """The clock and event loop of one simulation.

    Args:
        events_max: The maximum number of events in a virtual second.
    """

    def __init__(self, events_max: int) -> None:
        self.now_ns = START_NS
        self._heap: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self._serial = 0
        self._events_max = events_max
        self._events_left = 0
        self._second_ends_ns = 0
        self._timeline = blake2b(digest_size=16)

    def at(self, at_ns: int, action: Callable[[Any], None], argument: Any = None) -> None:
        """Schedule an action at `at_ns`, or at once if that time has passed."""
        self._serial += 1
        heapq.heappush(self._heap, (max(at_ns, self.now_ns), self._serial, action, argument))

    def after(self, ms: float, action: Callable[[Any], None], argument: Any = None) -> None:
        """Schedule an action after this many virtual milliseconds."""
        self.at(self.now_ns + int(ms * MS), action, argument)

    def run(self, ms: float) -> None:
        """Let this many virtual milliseconds pass."""
        self.run_until(self.now_ns + int(ms * MS))

    def run_until(self, end_ns: int) -> None:
        """Let virtual time pass until `end_ns`.

        Raises:
            RuntimeError: There are too many events, so the devices never come to rest.
        """
        heap = self._heap
        while heap and heap[0][0] <= end_ns:
            self.now_ns, _, action, argument = heapq.heappop(heap)
            if self.now_ns >= self._second_ends_ns:
                self._second_ends_ns = self.now_ns + _SECOND_NS
                self._events_left = self._events_max
            self._events_left -= 1
            if not self._events_left:
                raise RuntimeError("the devices exchange messages endlessly")
            action(argument)
        self.now_ns = end_ns

    @property
    def next_ns(self) -> int | None:
        """When the next action is due; None if none is scheduled."""
        return self._heap[0][0] if self._heap else None

    def note(self, text: str) -> None:
        """Add a text to the timeline."""
        self.note_bytes(text.encode())

    def note_bytes(self, data: bytes) -> None:
        """Add bytes to the timeline, which is faster than `note`."""
        self._timeline.update(b"%d %s\n" % (self.now_ns, data))

    def timeline(self) -> str:
        """Return the hash of everything that has happened, with its time."""
        return self._timeline.copy().hexdigest()
