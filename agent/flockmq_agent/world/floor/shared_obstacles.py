"""Shared obstacles: the reports of several devices under one id are one object, at the newest report's position.

Reports are ordered by `at_ms`, which a device raises above those of the reports that it has seen. So all devices choose
the same one, and a device whose clock is behind can still move the object. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.world.views.view import Seen


def newest_report(reports: Iterable[Seen]) -> Seen:
    """Return the newest report of a shared obstacle, which determines its position."""
    return max(reports, key=lambda report: (report.event.at_ms, report.device))


class SharedObstacles:
    """The present reports of all shared obstacles."""

    def __init__(self) -> None:
        self._reports: dict[str, dict[str, tuple[Seen, int]]] = {}
        """By id and device: the report, and when it was published."""

    def set(self, device: str, obstacle: str, seen: Seen | None, published_ns: int) -> bool:
        """Replace or remove a device's report. Return whether it is or was that of a shared obstacle."""
        if seen is not None and seen.event.has_fleet_id:
            self._reports.setdefault(obstacle, {})[device] = seen, published_ns
            return True
        reports = self._reports.get(obstacle)
        if reports is None or reports.pop(device, None) is None:
            return False
        if not reports:
            del self._reports[obstacle]
        return True

    def newest(self, obstacle: str) -> tuple[Seen | None, int]:
        """Return the newest report of an obstacle, and when it was published; None if the last one has ended."""
        if (reports := self._reports.get(obstacle)) is None:
            return None, 0
        return reports[newest_report(seen for seen, _ in reports.values()).device]
