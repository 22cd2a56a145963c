"""Lists the objects of a floor for the map, in short steps, and without going through all landmarks each time.

`Floor.objects` has the same objects. With 10,000 landmarks it would halt a robot's event loop at each update.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from msgspec.structs import replace

from flockmq.features.http.page.limits import RADIUS_M_MAX
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.objects import (
    SAME_PLACE_M,
    FloorObject,
    fused_objects,
    remembered_object,
)
from flockmq_agent.world.floor.state import stand_in_id
from flockmq_agent.world.floor.targets import MOVED_AWAY_M, Dismissals

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq.features.http.page.steps import Steps
    from flockmq_agent.contract.payloads.floor import Landmark
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.views.view import Seen

Objects = dict[tuple[str, str], FloorObject]
"""By frame and id."""


class MapObjects:
    """The objects of one frame, from update to update."""

    def __init__(self, frame: str) -> None:
        self._frame = frame
        self._landmarks: Mapping[str, tuple[Landmark, int]] = {}
        self._remembered: Objects = {}
        self._cells: dict[tuple[float, float], list[FloorObject]] = {}
        self._dismissals = Dismissals()
        self.dismissed: set[str] = set()
        """The ids of the dismissed landmarks."""

    def update(self, floor: Floor) -> Steps[tuple[Objects, Objects]]:
        """Return the objects that are in sight, and those that are only remembered."""
        if have_changed := floor.landmarks is not self._landmarks:
            yield from self._follow(floor.landmarks)
        if have_changed or floor.targets.dismissals is not self._dismissals:
            self._dismissals, self.dismissed = floor.targets.dismissals, set()
            for each in floor.dismissals.values():
                around = Circle(each.position, MOVED_AWAY_M)
                near = floor.landmark_index.touching(around, (each.kind,))
                self.dismissed.update(filter(floor.is_dismissed, near))
                yield
        frame, seen, remembered = self._frame, {}, self._remembered.copy()
        for object_id, members in floor.tracks.items():
            for fused in fused_objects(object_id, frame, members).values():
                seen[frame, fused.id] = fused
                remembered.pop((frame, fused.id), None)
                for same in self._at_place_of(fused) if fused.id not in self._landmarks else ():
                    remembered.pop((frame, same.id), None)
            yield
        return seen, remembered

    def _follow(self, landmarks: Mapping[str, tuple[Landmark, int]]) -> Steps[None]:
        before, self._landmarks = self._landmarks, landmarks
        for object_id in [key for key, entry in before.items() if landmarks.get(key) is not entry]:
            gone = self._remembered.pop((self._frame, object_id))
            self._cells[cell := (gone.x_m // 1, gone.y_m // 1)].remove(gone)
            if not self._cells[cell]:
                del self._cells[cell]
            yield
        for object_id in [key for key, entry in landmarks.items() if before.get(key) is not entry]:
            new = remembered_object(object_id, *landmarks[object_id])
            self._remembered[self._frame, object_id] = new
            self._cells.setdefault((new.x_m // 1, new.y_m // 1), []).append(new)
            yield

    def _at_place_of(self, floor_object: FloorObject) -> Iterator[FloorObject]:
        """Yield the landmarks that are an object under another id."""
        place = floor_object.x_m, floor_object.y_m
        columns, rows = ({(at_m - SAME_PLACE_M) // 1, (at_m + SAME_PLACE_M) // 1} for at_m in place)
        for other in (
            other for i in columns for j in rows for other in self._cells.get((i, j), ())
        ):
            is_alike = other.kind == floor_object.kind and other.id != floor_object.id
            if is_alike and math.dist(place, (other.x_m, other.y_m)) <= SAME_PLACE_M:
                yield other


class ReportedObjects:
    """Lets the page show an obstacle with the name and size that an agent gave it.

    An obstacle that an agent reports becomes an object on the map. That object's id is a hash, which means nothing to
    a person. This class maps the hash back to the reports.
    """

    def __init__(self) -> None:
        self._obstacles: Mapping[tuple[str, str], Seen] = {}
        self._reports: dict[str, list[Seen]] = {}
        """By object id."""

    def follow(self, obstacles: Mapping[tuple[str, str], Seen]) -> Steps[None]:
        """Index the present obstacles by the ids of their objects."""
        if obstacles is self._obstacles:
            return
        reports: dict[str, list[Seen]] = {}
        for (device, obstacle), seen in obstacles.items():
            if not seen.event.tracked:
                owner = "" if seen.event.has_fleet_id else device
                reports.setdefault(stand_in_id((owner, obstacle)), []).append(seen)
                yield
        self._obstacles, self._reports = obstacles, reports

    def named(self, floor_object: FloorObject) -> FloorObject:
        """Return the object with the reported name, such as `rock-3`, as its id.

        Several agents may report the same obstacle, so the device of each is added to the observers. An object that no
        agent has reported is returned unchanged.
        """
        if (reports := self._reports.get(floor_object.id)) is None:
            return floor_object
        observers = {*floor_object.observers, *(report.device for report in reports)}
        return replace(floor_object, id=reports[0].name, observers=tuple(sorted(observers)))

    def spelling(self, floor_object: FloorObject) -> str:
        """Return an object's class as an agent has reported it, such as `AGV`; empty unless that differs."""
        reports = self._reports.get(floor_object.id, ())
        kinds = (report.event.kind for report in reports)
        return next((kind for kind in kinds if kind != kind_name(kind) == floor_object.kind), "")

    def radius_m(self, floor_object: FloorObject) -> float:
        """Return the largest plausible `radius_m` in an object's reports, which may hold any value; else 0."""
        reports = self._reports.get(floor_object.id, ())
        radii_m = (report.event.further_fields.get("radius_m", 0) for report in reports)
        plausible = (m for m in radii_m if type(m) in {int, float} and 0 < m <= RADIUS_M_MAX)
        return round(max(plausible, default=0.0), 2)
