"""The floor's share of the reducer: holds the newest reports, landmarks and layouts, and hands out views of them.

The reducer has already chosen the newest value of each topic, so the state does not depend on the order of messages.
"""

from __future__ import annotations

from itertools import groupby, islice
from operator import itemgetter
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq_agent.contract.limits import SENSORS_MAX
from flockmq_agent.contract.payloads.floor import OWN_FRAME, Track
from flockmq_agent.contract.text.names import UNNAMED, short_hash
from flockmq_agent.world.floor.fusion import Member
from flockmq_agent.world.floor.objects import FusionCache
from flockmq_agent.world.floor.view import POSE_REPORT, Floor, FloorInputs, Observing
from flockmq_agent.world.view import Seen, View

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping

    from flockmq_agent.contract.messages import Obstacle
    from flockmq_agent.contract.payloads.floor import FloorLayout, Landmark, TrackReport

__all__ = ["FloorState", "is_on_floor", "kind_name"]

_Key = tuple[str, str]
UNTRACKED_VARIANCE: Final = (0.09, 0.0, 0.09, 1.0)
"""The uncertainty assumed for an obstacle without a track: 0.3 m, and 1 m/s for its unknown velocity."""
UNTRACKED_DUE_NS: Final = 1_000_000_000
"""After this time, such an obstacle places its object only if nobody else sees it: it may have moved unannounced."""


def kind_name(kind: str) -> str:
    """Return a kind as objects have it, so that `Person` and `person` are the same."""
    return kind.strip().lower()[:32] or "unknown"


def is_on_floor(event: Obstacle) -> bool:
    """Return whether an obstacle has a place in a frame that other observers may share."""
    return event.frame not in {"", OWN_FRAME} and event.x_m is not None and event.y_m is not None


class FloorState:
    """One device's state of all floor frames.

    Args:
        obstacles: The snapshots' view of obstacles. An obstacle in it has the position of its observer's newest track,
            since movement causes no event. Call `show_moves` before reading it.
        layouts: The snapshots' view of layouts.
    """

    def __init__(self, obstacles: View[_Key, Seen], layouts: View[_Key, FloorLayout]) -> None:
        self._obstacles = obstacles
        self._reports: dict[_Key, Observing] = {}
        self._events: dict[_Key, Seen] = {}
        """By (device, obstacle): the newest event of each tracked obstacle, as it was published."""
        self._moves: dict[_Key, tuple[Track, int]] = {}
        """By (device, obstacle): its track in the report that the view shows, and that report's clock."""
        self._shown: dict[_Key, TrackReport] = {}
        """By observer: the report that the view shows."""
        self._unshown: dict[_Key, int] = {}
        """By observer whose newest report the view does not show yet: that report's clock."""
        self._untracked: dict[_Key, tuple[str, Member]] = {}
        """By (device, obstacle): the frame and stand-in track of an obstacle whose observer sends no reports."""
        self._landmarks: dict[str, tuple[Landmark, int]] = {}
        self._layouts = layouts
        self._floors: Mapping[str, Floor] | None = None
        self._fusions: dict[str, FusionCache | None] = {}
        """By frame of the last views."""
        self.next_expiry_ns: int | None = None
        """No report expires before this time; None if there is no report."""

    def set_report(
        self, key: _Key, report: TrackReport | None, published_ns: int = 0, clock: int = 0
    ) -> None:
        """Replace the report of a (device, sensor), or remove it."""
        device, sensor = key
        if report is None:
            self._reports.pop(key, None)
            self._unshown.pop(key, None)
            self._show_report(key, None)
        else:
            name = "" if sensor == UNNAMED else sensor
            self._reports[key] = observing = Observing(device, name, report, published_ns)
            expires_ns = observing.expires_ns
            self.next_expiry_ns = min(self.next_expiry_ns or expires_ns, expires_ns)
            self._unshown[key] = clock
        self._floors = None

    def show_moves(self) -> None:
        """Move the obstacles in the view to their newest tracks. Most reports are replaced before anybody reads it."""
        for key, clock in self._unshown.items():
            self._show_report(key, self._reports[key].report, clock)
        self._unshown.clear()

    def _show_report(self, key: _Key, report: TrackReport | None, clock: int = 0) -> None:
        device, before = key[0], self._shown.pop(key, None)
        moved = [
            (device, each.obstacle) for each in (before.tracks if before else ()) if each.obstacle
        ]
        for obstacle in moved:
            self._moves.pop(obstacle, None)
        if report is not None:
            self._shown[key] = report
            moves = {
                (device, each.obstacle): (each, clock) for each in report.tracks if each.obstacle
            }
            self._moves |= moves
            moved += moves
        for obstacle in self._events.keys() & moved:
            self._show(obstacle)

    def expire_until(self, now_ns: int) -> None:
        """Remove the reports that have expired."""
        if self.next_expiry_ns is not None and self.next_expiry_ns <= now_ns:
            for key in [key for key, each in self._reports.items() if each.expires_ns <= now_ns]:
                self.set_report(key, None)
            self.next_expiry_ns = min(
                (each.expires_ns for each in self._reports.values()), default=None
            )

    def set_obstacle(self, key: _Key, seen: Seen | None, published_ns: int = 0) -> None:
        """Replace an obstacle, or remove it. It becomes an object of its own unless its observer reports its track."""
        if seen is not None and seen.event.tracked:
            self._events[key] = seen
            self._show(key)
        else:
            self._events.pop(key, None)
            self._obstacles.set(key, seen)
        if seen is not None and not seen.event.tracked and is_on_floor(seen.event):
            self._untracked[key] = seen.event.frame, _stand_in(seen, published_ns)
        elif self._untracked.pop(key, None) is None:
            return
        self._floors = None

    def _show(self, key: _Key) -> None:
        """Put a tracked obstacle into the view, at its track's position if that is newer than its event."""
        seen, (track, clock) = self._events[key], self._moves.get(key, (None, 0))
        if track is not None and clock > seen.clock:
            x_m, y_m = track.position
            event = replace(seen.event, x_m=x_m, y_m=y_m, velocity_mps=track.velocity)
            seen = Seen(seen.device, seen.obstacle, event, seen.clock)
        if seen != self._obstacles.get(key):
            self._obstacles.set(key, seen)

    def set_landmark(self, object_id: str, landmark: Landmark | None, now_ns: int = 0) -> None:
        """Replace a landmark, or remove it."""
        self._landmarks.pop(object_id, None)
        if landmark is not None:
            self._landmarks[object_id] = landmark, now_ns
        self._floors = None

    def set_layout(self, key: _Key, layout: FloorLayout | None) -> None:
        """Replace the layout of a (device, name), or remove it."""
        self._layouts.set(key, layout)
        self._floors = None

    def remove_devices(self, devices: Container[str]) -> None:
        """Remove all that these devices have said under their own names."""
        for key in [key for key in self._obstacles.frozen() if key[0] in devices]:
            self.set_obstacle(key, None)
        for key in [key for key in self._reports if key[0] in devices]:
            self.set_report(key, None)
        for key in [key for key in self._layouts.frozen() if key[0] in devices]:
            self.set_layout(key, None)

    def floors(self) -> Mapping[str, Floor]:
        """Return a view of each frame by its name. The views are the same objects until something changes."""
        if self._floors is None:
            frames = self._by_frame()
            self._fusions = {name: each.fusions for name, each in frames.items()}
            self._floors = MappingProxyType(
                {name: Floor(name, frames[name]) for name in sorted(frames)}
            )
        return self._floors

    def _counted_reports(self) -> Iterator[Observing]:
        """Yield the reports by observer. A device counts with at most SENSORS_MAX, which bounds the time of fusion."""
        for device, keys in groupby(sorted(self._reports), key=itemgetter(0)):
            for key in islice((key for key in keys if key[1] != POSE_REPORT), SENSORS_MAX):
                yield self._reports[key]
            if pose := self._reports.get((device, POSE_REPORT)):
                yield pose

    def _by_frame(self) -> dict[str, FloorInputs]:
        frames: dict[str, FloorInputs] = {}

        def of(frame: str) -> FloorInputs:
            if frame not in frames:
                frames[frame] = FloorInputs(
                    [], [], {}, {}, self._fusions.get(frame) or FusionCache()
                )
            return frames[frame]

        for each in self._counted_reports():
            of(each.report.frame).reports.append(each)
        for _, (frame, member) in sorted(self._untracked.items()):
            of(frame).untracked.append(member)
        for object_id, held in self._landmarks.items():
            of(held[0].frame).landmarks[object_id] = held
        for (device, _), layout in sorted(self._layouts.frozen().items()):
            of(layout.frame).layouts[device] = layout
        return frames


def _stand_in(seen: Seen, published_ns: int) -> Member:
    """Return a track for an obstacle that has none. Its id has the most senior number, so other observers adopt it."""
    event = seen.event
    object_id = f"0-{short_hash(f'{seen.device}/{seen.obstacle}')}"
    position = event.x_m or 0.0, event.y_m or 0.0
    track = Track(object_id, kind_name(event.kind), position, (0.0, 0.0), UNTRACKED_VARIANCE)
    return Member(
        seen.device, "", seen.device, track, published_ns, published_ns + UNTRACKED_DUE_NS
    )
