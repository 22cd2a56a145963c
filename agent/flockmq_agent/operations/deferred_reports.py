"""Keeps the reports of obstacles that say nothing new from the mesh.

An agent reports what it sees in every step, and most of that repeats the last event, give or take the sensor's noise.
Such a report is *deferred*: it reaches its own device's decisions, and is dropped when the next one replaces it. The
last report before a deadline is published as it arrives, or shortly before with another obstacle's event. So a steady
agent needs no timer. If the reports cease, the last one is published at the deadline, with the rest of its lifetime.
The obstacle thus ends where and when it would have. If the device fails meanwhile, that report is lost like any
message at QoS 0.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import DEFERRED_REPORT_MS
from flockmq_broker.api.errors import Refused

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.contract.messages import Obstacle

_MS: Final = 1_000_000
RENEWAL_MARGIN_MS: Final = 1_000
"""The least lifetime that is left when a deferred report is published: twice what a tree takes around a silent link."""
TOGETHER_MS: Final = 500
"""Deferred reports that are due within this time are published with another event, and so share its packet."""
SMALL_MOVE_MS: Final = 900
"""How long a small move may wait. The rest of a second is for its way to the other devices."""


class _Deferred(NamedTuple):
    report: Obstacle
    made_ns: int
    due_ns: int


class DeferredReports:
    """The last report of each obstacle, if that is not published yet.

    Args:
        publish: Publishes an obstacle's report that has waited for some milliseconds. It may raise a refusal.
    """

    def __init__(self, publish: Callable[[str, Obstacle, int], None]) -> None:
        self._publish = publish
        self._deferred: dict[str, _Deferred] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ns = 0

    def __contains__(self, obstacle: str) -> bool:
        return obstacle in self._deferred

    def last(self, obstacle: str) -> tuple[Obstacle, int]:
        """Return an obstacle's deferred report, and when it was made."""
        return self._deferred[obstacle][:2]

    def defer(
        self, obstacle: str, report: Obstacle, published_ns: int, ends_ns: int, *, has_moved: bool
    ) -> bool:
        """Take a report that repeats the last event, or nearly so. Return False if it must be published now.

        Args:
            obstacle: The id in the event's topic.
            report: The report.
            published_ns: When the last event was published.
            ends_ns: When its lifetime ends.
            has_moved: Whether its position differs from what the other devices know.
        """
        now_ns, ttl_ms = time.monotonic_ns(), (ends_ns - published_ns) // _MS
        deferral_ms = min(DEFERRED_REPORT_MS, ttl_ms // 2, ttl_ms - RENEWAL_MARGIN_MS)
        before = self._deferred.get(obstacle)
        previous_ns, due_ns = (
            before[1:] if before else (published_ns, published_ns + deferral_ms * _MS)
        )
        if has_moved:
            due_ns = min(due_ns, now_ns + SMALL_MOVE_MS * _MS)
        if now_ns + (now_ns - previous_ns) >= due_ns:  # the next report would come too late
            return False
        self._deferred[obstacle] = _Deferred(report, now_ns, due_ns)
        self._wake_by(due_ns)
        return True

    def discard(self, obstacle: str) -> None:
        """Drop an obstacle's report, since a newer event has been published."""
        if self._deferred.pop(obstacle, None) and not self._deferred:
            self._cancel_timer()

    def publish_due(self, until_ns: float = math.inf) -> None:
        """Publish the reports that are due by some time; by default, all. One that a full mesh refuses stays."""
        self._publish_all([key for key, each in self._deferred.items() if each.due_ns <= until_ns])

    def join_packet(self) -> None:
        """Publish the reports that are due soon, since an event is being sent. Shared ones wait for a newer date."""
        until_ns = time.monotonic_ns() + TOGETHER_MS * _MS
        if self._timer is not None and self._timer_ns <= until_ns:
            due = (key for key, each in self._deferred.items() if each.due_ns <= until_ns)
            self._publish_all([key for key in due if not self._deferred[key].report.has_fleet_id])

    def _publish_all(self, obstacles: list[str]) -> None:
        for obstacle in obstacles:
            report, made_ns, _ = self._deferred[obstacle]
            waited_ms = (time.monotonic_ns() - made_ns) // _MS
            with suppress(Refused, OperationRefused):
                if waited_ms < report.ttl_ms:
                    self._publish(obstacle, report, waited_ms)
                self.discard(obstacle)

    def stop(self) -> None:
        """Publish all reports."""
        self._cancel_timer()
        self.publish_due()

    def _wake_by(self, due_ns: int) -> None:
        if self._timer is None or due_ns < self._timer_ns:
            self._cancel_timer()
            self._timer_ns, delay_s = due_ns, (due_ns - time.monotonic_ns()) / 1e9
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    def _on_timer(self) -> None:
        self._timer, until_ns = None, max(time.monotonic_ns(), self._timer_ns)
        self.publish_due(until_ns)
        if later := [each.due_ns for each in self._deferred.values() if each.due_ns > until_ns]:
            self._wake_by(min(later))
