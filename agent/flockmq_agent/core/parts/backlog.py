"""`ReportBacklog`: lets a device that cannot keep up skip to the newest track reports, and decide between them.

Late reports get one time slice in each pass of the event loop. The rest waits, and a newer report of an observer
replaces the one that waits (conflation). To the world that is a lost report, and the next one has its true age.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import TRACK_REPORTS_MAX
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_broker.api.topics import Delivered

LATE_NS: Final = 50_000_000
"""The age from which a report may wait: half the time to its successor. A device that keeps up gets it far sooner."""
SLICE_NS: Final = 5_000_000
"""The time for late reports in one pass. A decision needs about four passes."""
DISTANT_NS: Final = 1_000_000_000
"""For how long a report that no part reads lets others go first. It must come before its observer expires."""


class ReportBacklog:
    """The late reports of other devices that wait for the world.

    Args:
        apply: Applies a batch.
        reads: Returns whether a part needs every message of a topic.
    """

    def __init__(
        self, apply: Callable[[Sequence[Delivered]], None], reads: Callable[[str], bool]
    ) -> None:
        self._apply, self._reads = apply, reads
        self._waiting: dict[str, tuple[int, Delivered]] = {}
        """By topic: its place in the queue, as a time, and its newest report."""
        self._slice_ends_ns: int | None = None

    def admit(self, batch: Sequence[Delivered]) -> Sequence[Delivered]:
        """Return the messages of a late batch that are to be applied now, and keep the others."""
        return [m for m in batch if not (classify(m.topic).name == "tracks" and self._keeps(m))]

    def clear(self) -> None:
        """Drop all that waits."""
        self._waiting.clear()

    def _keeps(self, report: Delivered) -> bool:
        topic = report.topic
        if topic in self._waiting:
            due_ns, other = self._waiting[topic]
            self._waiting[topic] = (
                due_ns,
                max(other, report, key=lambda m: (m.incarnation, m.clock)),
            )
            return True
        if self._has_time() or len(self._waiting) >= TRACK_REPORTS_MAX:
            return False
        self._waiting[topic] = (
            time.monotonic_ns() + (0 if self._reads(topic) else DISTANT_NS),
            report,
        )
        return True

    def _has_time(self) -> bool:
        now_ns = time.monotonic_ns()
        if self._slice_ends_ns is None:
            self._slice_ends_ns = now_ns + SLICE_NS
            asyncio.get_running_loop().call_soon(self._next_slice)
        return now_ns < self._slice_ends_ns

    def _next_slice(self) -> None:
        self._slice_ends_ns = None
        for topic in sorted(self._waiting, key=lambda name: self._waiting[name][0]):
            if not self._has_time():
                return
            self._apply([self._waiting.pop(topic)[1]])
