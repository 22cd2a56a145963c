"""Shared obstacles: the reports of several devices under one id are one object, at the newest report's position.

Any device can publish a *removal*, which hides all reports that are not newer. Reports and removals are ordered by
`at_ms`, which a device raises above those that it has seen. So all devices choose the same one, and a device whose
clock is behind can still move, remove or restore the object. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator

    from flockmq_agent.world.views.view import Seen

_Key = tuple[str, str]
"""The device and the id in an event's topic."""


def newest_report(reports: Iterable[Seen]) -> Seen:
    """Return the newest report of a shared obstacle, which determines its position."""
    return max(reports, key=lambda report: (report.event.at_ms, report.device))


class SharedObstacles:
    """The unexpired reports and removals of all shared obstacles."""

    def __init__(self) -> None:
        self._events: dict[str, dict[_Key, tuple[Seen, int]]] = {}
        """By obstacle and topic: the report or the removal, and when it was published."""
        self._obstacle_of: dict[_Key, str] = {}

    def set(self, key: _Key, seen: Seen | None, published_ns: int) -> set[str]:
        """Replace or drop the event of a topic, and return the shared obstacles that it is or was about."""
        changed = set()
        if before := self._obstacle_of.pop(key, None):
            changed.add(before)
            del self._events[before][key]
            if not self._events[before]:
                del self._events[before]
        if seen is not None and (seen.event.has_fleet_id or seen.event.removes):
            obstacle = self._obstacle_of[key] = seen.event.removes or key[1]
            self._events.setdefault(obstacle, {})[key] = seen, published_ns
            changed.add(obstacle)
        return changed

    def keys_of(self, devices: Container[str]) -> list[_Key]:
        """Return the topics of these devices' events."""
        return [key for key in self._obstacle_of if key[0] in devices]

    def removed_ms(self, obstacle: str) -> int:
        """Return `at_ms` of an obstacle's newest removal; -1 if there is none."""
        events = (seen.event for seen, _ in self._events.get(obstacle, {}).values())
        return max((event.at_ms for event in events if event.removes), default=-1)

    def latest_of_others(self, obstacle: str, device: str) -> Seen | None:
        """Return the newest report or removal of an obstacle that is not from this device."""
        events = [seen for seen, _ in self._events.get(obstacle, {}).values()]
        others = [seen for seen in events if seen.device != device]
        return newest_report(others) if others else None

    def reports(self, obstacle: str) -> Iterator[tuple[Seen, bool]]:
        """Yield each report of an obstacle, and whether a removal hides it."""
        removed_ms = self.removed_ms(obstacle)
        for seen, _ in self._events.get(obstacle, {}).values():
            if not seen.event.removes:
                yield seen, seen.event.at_ms <= removed_ms

    def newest(self, obstacle: str) -> tuple[Seen | None, int]:
        """Return the newest report of an obstacle, and when it was published; None if all have ended or are hidden."""
        if not (shown := [seen for seen, is_hidden in self.reports(obstacle) if not is_hidden]):
            return None, 0
        return self._events[obstacle][newest_report(shown).device, obstacle]
