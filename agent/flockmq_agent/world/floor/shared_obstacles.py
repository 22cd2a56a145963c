"""Shared obstacles: the reports of several devices under one id are one object, at the newest report's position.

Any device can publish a *removal*, which hides all reports that are not newer. Reports and removals are ordered by
`at_ms`, which a device raises above those that it has seen. So all devices choose the same one, and a device whose
clock is behind can still move, remove or restore the object. A removal that names the object id of a report that is not
shared hides that report in the same way.

A device's decisions do not rely on that order alone, since two agents may use one name for different objects. They
keep the device's own report while it is *current*, even if another one outranks it. If either device then repeats its
earlier position, the object has not moved, but the names *collide*. The own report then stays for its whole TTL.

This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.removable import is_hidden
from flockmq_broker.api.topics import TTL_MS_MAX

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator

    from flockmq_agent.contract.messages import Obstacle
    from flockmq_agent.world.views.view import Seen

_Key = tuple[str, str]
"""The device and the id in an event's topic."""
CURRENT_NS: Final = 3_000_000_000
"""How long a report is current: an agent that reports once a second may miss two reports."""
APART_M: Final = 1.0
"""Reports that are further apart are of different places. Two detectors may differ by that much about one object."""
RETURN_FRACTION: Final = 0.25
"""A jump is a return if it ends within this fraction of its length from a place that was left."""
RETURN_NS: Final = 10_000_000_000
"""An object that is back at its place within this time is not believed to have been away (an estimate)."""


class Outranked(NamedTuple):
    """This device's report of a shared obstacle, while another device's newer report says something else."""

    report: Seen
    published_ns: int
    until_ns: float
    """When decisions stop allowing for it; infinite while the names collide."""
    is_apart: bool
    """Whether the newer report is of another place or kind."""


def newest_report(reports: Iterable[Seen]) -> Seen:
    """Return the newest report of a shared obstacle, which determines its position."""
    return max(reports, key=_order)


def _order(report: Seen) -> tuple[int, str]:
    return report.event.at_ms, report.device


def gap_m(a: Obstacle, b: Obstacle) -> float:
    """Return the distance between two reports; infinite if they differ in kind or frame, or one has no position."""
    if a.x_m is None or a.y_m is None or b.x_m is None or b.y_m is None:
        return math.inf
    is_alike = a.frame == b.frame and a.kind == b.kind
    return math.hypot(a.x_m - b.x_m, a.y_m - b.y_m) if is_alike else math.inf


class SharedObstacles:
    """The unexpired reports and removals of all shared obstacles, as the device with this id knows them."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._collisions: dict[str, _Key] = {}
        """By obstacle: the topic of another device's report that is of a different object than this device's."""
        self._events: dict[str, dict[_Key, tuple[Seen, int]]] = {}
        """By obstacle and topic: the report or the removal, and when it was published."""
        self._obstacle_of: dict[_Key, str] = {}
        self.unshared: dict[str, tuple[Seen, int]] = {}
        """By object id: each agent's report that is not shared, even if it is hidden, and when it was published."""

    def set(self, key: _Key, seen: Seen | None, published_ns: int) -> set[str]:
        """Replace or drop the event of a topic, and return the shared obstacles that it is or was about."""
        changed, previous = set(), None
        if before := self._obstacle_of.pop(key, None):
            changed.add(before)
            previous = self._events[before].pop(key)
            if not self._events[before]:
                del self._events[before]
        if seen is not None and (seen.event.has_fleet_id or seen.event.removes):
            obstacle = self._obstacle_of[key] = seen.event.removes or key[1]
            self._events.setdefault(obstacle, {})[key] = seen, published_ns
            changed.add(obstacle)
        if seen is not None and seen.event.has_fleet_id and not seen.event.removes:
            self._compare(seen, published_ns, previous)
        elif self._collisions.get(key[1]) == key or key[0] == self._device:
            self._collisions.pop(key[1], None)
        return changed

    def set_unshared(self, object_id: str, seen: Seen | None, published_ns: int) -> bool:
        """Replace or drop the event behind an object id, and return whether it is a report that a removal hides."""
        if seen is None or seen.event.has_fleet_id or not seen.event.reported_by:
            self.unshared.pop(object_id, None)
            return False
        self.unshared[object_id] = seen, published_ns
        return object_id in self._events and is_hidden(seen.event, self.removed_ms(object_id))

    def _compare(self, new: Seen, published_ns: int, previous: tuple[Seen, int] | None) -> None:
        """Note whether a report shows that this device and another mean different objects by a name, or the same."""
        events, obstacle = self._events[new.obstacle], new.obstacle
        if len(events) == 1 or (own := events.get((self._device, obstacle))) is None:
            return
        rivals = [own[0]] if new is not own[0] else [seen for seen, _ in events.values()]
        for rival in rivals:
            if rival is new or rival.event.removes:
                continue
            key = (rival if new is own[0] else new).device, obstacle
            if (apart_m := gap_m(new.event, rival.event)) <= APART_M:
                if self._collisions.get(obstacle) == key:
                    del self._collisions[obstacle]
            elif (
                previous is not None
                and published_ns - previous[1] <= RETURN_NS
                and _order(previous[0]) < _order(rival) < _order(new)
                and gap_m(previous[0].event, new.event) < RETURN_FRACTION * apart_m
                and not is_hidden(rival.event, self.removed_ms(obstacle))
            ):
                self._collisions[obstacle] = key

    def collisions(self) -> Iterator[tuple[Seen, Seen]]:
        """Yield this device's report and another device's, for each name that they use for different objects."""
        for obstacle, key in self._collisions.items():
            events = self._events[obstacle]
            yield events[self._device, obstacle][0], events[key][0]

    def outranked(self, obstacle: str, newest: Seen) -> Outranked | None:
        """Return this device's report of an obstacle, if the newest one differs from it and no removal hides it."""
        own, published_ns = self._events[obstacle].get((self._device, obstacle), (newest, 0))
        if own is newest or not (apart_m := gap_m(own.event, newest.event)):
            return None
        if is_hidden(own.event, self.removed_ms(obstacle)):
            return None
        until_ns = math.inf if obstacle in self._collisions else published_ns + CURRENT_NS
        return Outranked(own, published_ns, until_ns, apart_m > APART_M)

    def keys_of(self, devices: Container[str]) -> list[_Key]:
        """Return the topics of these devices' events."""
        unshared = [(seen.device, seen.obstacle) for seen, _ in self.unshared.values()]
        return [key for key in (*unshared, *self._obstacle_of) if key[0] in devices]

    def removed_ms(self, obstacle: str) -> int:
        """Return `at_ms` of an obstacle's newest removal; -1 if there is none."""
        events = (seen.event for seen, _ in self._events.get(obstacle, {}).values())
        return max((event.at_ms for event in events if event.removes), default=-1)

    def removed_ns(self, obstacle: str) -> float:
        """Return when an obstacle was last removed, going by the age of its removals; -inf if there is none."""
        return max(
            (
                published_ns - (TTL_MS_MAX - seen.event.ttl_ms) * 1_000_000  # if it was repeated
                for seen, published_ns in self._events.get(obstacle, {}).values()
                if seen.event.removes
            ),
            default=-math.inf,
        )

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
                yield seen, is_hidden(seen.event, removed_ms)

    def newest(self, obstacle: str) -> tuple[Seen | None, int]:
        """Return the newest report of an obstacle, and when it was published; None if all have ended or are hidden."""
        if not (shown := [seen for seen, hidden in self.reports(obstacle) if not hidden]):
            return None, 0
        return self._events[obstacle][newest_report(shown).device, obstacle]
