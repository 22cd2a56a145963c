"""Turns a sensor's sightings into obstacle events: present, still present, gone.

An obstacle in sight is republished when its zones or its kind change, and at half its lifetime, so that it expires only
if the device has died. On a floor, its movement travels in track reports, which need no disk. Any other obstacle is
also republished when it has moved much. Tracked obstacles are renewed together, since one bundle compresses well.

The versions of an id increase for as long as an event with that id may exist anywhere. They start at `incarnation <<
BOOT_BITS`, so a restarted device never reuses one, even before it has its old events back. The old events are passed to
`remember`. The next `update` then republishes these obstacles, since their lifetime has partly passed, or publishes
them as gone.

An obstacle must keep its id while it is in sight. Lifetimes use the monotonic clock, so that a corrected wall clock
does not make obstacles expire.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from flockmq_agent.contract.limits import BOOT_BITS
from flockmq_agent.contract.messages import Obstacle
from flockmq_agent.core.interfaces.sensor import Sighting

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

OBSTACLES_MAX: Final = 512
"""Maximum obstacles that one device reports at a time; additional ones are skipped. Enough for sixteen cameras full of
cars."""
MOVE_NS: Final = 1_000_000_000
"""Minimum time between two events for an obstacle's movement, since each is written to disk."""
MOVED_M: Final = 0.5
MOVED_FACTOR: Final = 1.25
"""An obstacle has moved much if its distance has changed by `MOVED_M` and by this factor: near ones matter most."""


class _Reported(NamedTuple):
    version: int
    present: bool
    sighting: Sighting
    due_ns: int
    """When to republish the obstacle if it is present, otherwise when to forget it."""
    before: _Reported | None = None
    """The state before this event, for `revert`."""


class ObstacleTracker:
    """Tracks which obstacles of one sensor have been published, and derives the next events.

    Args:
        ttl_ms: Lifetime of every event.
        incarnation: Returns this start's incarnation, which the mesh may raise after a disk was lost.
        clock: Returns monotonic time in nanoseconds; default: `time.monotonic_ns`.
        others: Returns how many obstacles the device's other sensors have in sight.
    """

    def __init__(
        self,
        ttl_ms: int,
        incarnation: Callable[[], int],
        clock: Callable[[], int] | None = None,
        others: Callable[[], int] = int,
    ) -> None:
        self._ttl_ms = ttl_ms
        self._ttl_ns = ttl_ms * 1_000_000
        self._clock = clock or time.monotonic_ns
        self._incarnation = incarnation
        self._others = others
        self.appeared = 0
        """Number of obstacles that have come into sight."""
        self.in_sight = 0
        """Number of obstacles in sight at the last `update`."""
        self._reported: dict[str, _Reported] = {}

    def remember(self, obstacle: str, event: Obstacle) -> None:
        """Add an event from before a restart of this device, so that `update` can publish the obstacle as gone."""
        reported = self._reported.get(obstacle)
        if reported is None or reported.version < event.version:
            sighting = Sighting(
                obstacle,
                event.kind,
                event.approach,
                event.distance_m,
                event.x_m,
                event.y_m,
                event.z_m,
                event.frame,
                event.zones,
                tracked=event.tracked,
            )
            present = event.state == "present"
            due_ns = self._clock() + (0 if present else self._ttl_ns)
            self._reported[obstacle] = _Reported(event.version, present, sighting, due_ns)

    def retry(self, obstacle: str) -> None:
        """Make the next `update` return another event for an obstacle whose last event could not be published."""
        reported = self._reported[obstacle]
        self._reported[obstacle] = reported._replace(present=True, due_ns=self._clock())

    def revert(self, obstacle: str) -> None:
        """Undo an obstacle's last event, which was invalid; other devices still have the previous one."""
        invalid = self._reported.pop(obstacle)
        before = invalid.before
        if before is not None:
            self._reported[obstacle] = before
        self.appeared -= invalid.present and not (before and before.present)

    def update(self, sightings: Iterable[Sighting], at_ms: int) -> list[tuple[str, Obstacle]]:
        """Return the events to publish for the obstacles in sight now, with their ids.

        Args:
            sightings: All obstacles in sight.
            at_ms: Wall time for the events.
        """
        now_ns = self._clock()
        events: list[tuple[str, Obstacle]] = []
        seen: set[str] = set()
        capacity = OBSTACLES_MAX - self._others()
        renews = any(
            reported.present and reported.sighting.tracked and now_ns >= reported.due_ns
            for reported in self._reported.values()
        )
        for sighting in sightings:
            if len(seen) >= capacity:
                break
            seen.add(sighting.id)
            reported = self._reported.get(sighting.id)
            if (
                reported is None
                or (renews and sighting.tracked)
                or self._has_changed(reported, sighting, now_ns)
            ):
                events.append((sighting.id, self._event(sighting, "present", at_ms)))
        self.in_sight = len(seen)
        for obstacle, reported in list(self._reported.items()):
            if reported.present and obstacle not in seen:
                events.append((obstacle, self._event(reported.sighting, "gone", at_ms)))
            elif not reported.present and now_ns > reported.due_ns:
                del self._reported[obstacle]
        return events

    def _has_changed(self, reported: _Reported, sighting: Sighting, now_ns: int) -> bool:
        old = reported.sighting
        if not reported.present or now_ns >= reported.due_ns:
            return True
        if (old.zones, old.kind, old.tracked) != (sighting.zones, sighting.kind, sighting.tracked):
            return True
        published_ns = reported.due_ns - self._ttl_ns // 2
        return (
            not sighting.tracked and now_ns - published_ns >= MOVE_NS and _has_moved(old, sighting)
        )

    def _event(self, sighting: Sighting, state: Literal["present", "gone"], at_ms: int) -> Obstacle:
        reported = self._reported.get(sighting.id)
        version = max(
            reported.version + 1 if reported else 0, (self._incarnation() << BOOT_BITS) + 1
        )
        self.appeared += state == "present" and not (reported and reported.present)
        due_ns = self._clock() + (self._ttl_ns // 2 if state == "present" else self._ttl_ns)
        before = reported._replace(before=None) if reported else None
        self._reported[sighting.id] = _Reported(
            version, state == "present", sighting, due_ns, before
        )
        return Obstacle(
            kind=sighting.kind,
            state=state,
            approach=sighting.approach,
            distance_m=sighting.distance_m,
            x_m=sighting.x_m,
            y_m=sighting.y_m,
            z_m=sighting.z_m,
            frame=sighting.frame,
            zones=sighting.zones,
            box=sighting.box,
            box_velocity=sighting.box_velocity,
            score=sighting.score,
            velocity_mps=sighting.velocity_mps,
            tracked=sighting.tracked,
            version=version,
            at_ms=at_ms,
            ttl_ms=self._ttl_ms,
        )


def _has_moved(old: Sighting, new: Sighting) -> bool:
    """Return whether an obstacle's direction, distance or position has changed much."""
    try:
        nearer, further = sorted((old.distance_m, new.distance_m))
        enough_m = max(MOVED_M, nearer * (MOVED_FACTOR - 1))
        shift_m = math.hypot((new.x_m or 0) - (old.x_m or 0), (new.y_m or 0) - (old.y_m or 0))
    except TypeError:
        return True  # the event is then refused with its reason
    return old.approach != new.approach or max(further - nearer, shift_m) > enough_m
