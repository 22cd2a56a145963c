"""Converts the floors of a world to the records from which the browser draws the map (`browser/floor.js`).

Each record names its frame. Lengths are metres, rounded to centimetres.
"""

from __future__ import annotations

import time
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from flockmq.features.http.page.limits import OBJECTS_MAX
from flockmq.features.http.page.map_objects import MapObjects, Objects, ReportedObjects
from flockmq.features.http.page.searched_ground import SearchedGround
from flockmq_agent.world.floor.bodies import body_radius_m
from flockmq_agent.world.floor.objects import FloorObject
from flockmq_agent.world.floor.own_pose import body_id
from flockmq_agent.world.floor.places import PLACE_M, centre_of, place_named

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq.features.http.page.steps import Steps
    from flockmq_agent.contract.payloads.floor import Point, Polygon, Pose
    from flockmq_agent.world.floor.hall import Hall
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.floor.view import Floor, Zone
    from flockmq_agent.world.snapshot import Snapshot

_Key = tuple[str, str]
"""A frame, and a name in it."""


class _Place(NamedTuple):
    pose: Pose
    is_fixed: bool
    radius_m: float
    searches: Point | None
    """The centre of the place whose claim the robot holds."""


class _Marked(NamedTuple):
    """An object with the additional fields of its record. Most landmarks have none, and are passed on as they are."""

    object: FloorObject
    fields: Mapping[str, Any]


_Objects = dict[_Key, FloorObject | _Marked]


class FloorSources:
    """Finds the values of the map's sections."""

    def __init__(self) -> None:
        self._frames: dict[str, MapObjects] = {}
        self._reported = ReportedObjects()
        self._searched = SearchedGround()
        self.left_out = 0
        """The number of objects beyond `OBJECTS_MAX`."""

    def update(self, world: Snapshot) -> Steps[dict[str, Mapping[_Key, Any]]]:
        """Return the values by section and key."""
        fixed = {
            (layout.frame, device) for (device, _), layout in world.layouts.items() if layout.pose
        }
        floors, zones = world.floors.items(), {}
        for at, floor in floors:
            for name in floor.outlines:
                zones[at, name] = floor.zone(name)
                yield
        return {
            "objects": (yield from self._objects(world)),
            "observers": {
                (at, observer.name): observer
                for at, floor in floors
                for observer in floor.observers
            },
            "zones": zones,
            "halls": {(at, "hall"): floor.hall for at, floor in floors if not floor.hall.is_open},
            "scanned": {(at, "scanned"): True for at, floor in floors if floor.needs_scans},
            "searched": (yield from self._searched.update(world.floors, time.monotonic_ns())),
            "places": {
                (at, device): place
                for at, floor in floors
                for device, place in _places(floor, fixed).items()
            },
        }

    def _objects(self, world: Snapshot) -> Steps[_Objects]:
        """Return the objects for which there is room: people first, then all else in sight, then remembered ones."""
        self._frames = {at: self._frames.get(at) or MapObjects(at) for at in world.floors}
        yield from self._reported.follow(world.obstacles)
        people: _Objects = {}
        all_seen: _Objects = {}
        all_remembered: Objects = {}
        for at, floor in world.floors.items():
            seen, remembered = yield from self._frames[at].update(floor)
            # A robot is drawn once: as a place, with its name and heading.
            for device in floor.poses:
                seen.pop((at, body_id(device)), None)
            for key, floor_object in seen.items():
                fields = {
                    "radius": self._reported.radius_m(floor_object),
                    "spelling": self._reported.spelling(floor_object),
                    "landmark": floor_object.id in floor.landmarks,
                    "dismissed": floor.is_dismissed(floor_object.id),
                }
                shown = _Marked(self._reported.named(floor_object), fields)
                (people if floor_object.kind == "person" else all_seen)[key] = shown
                yield
            all_remembered |= remembered
        objects = {**people, **all_seen, **all_remembered}
        for at, floor in world.floors.items():
            for object_id in self._frames[at].dismissed:
                if dismissed := all_remembered.get((at, object_id)):
                    objects[at, object_id] = _marked(dismissed, dismissed=True)
                    yield
            for object_id, robot in floor.claimed_by(time.monotonic_ns()).items():
                if claimed := objects.get((at, object_id)):
                    objects[at, object_id] = _marked(claimed, claimed_by=robot)
        self.left_out = max(len(objects) - OBJECTS_MAX, 0)
        return dict(islice(objects.items(), OBJECTS_MAX)) if self.left_out else objects


def _marked(shown: FloorObject | _Marked, **fields: Any) -> _Marked:
    floor_object, before = shown if isinstance(shown, _Marked) else (shown, {})
    return _Marked(floor_object, {**before, **fields})


def _places(floor: Floor, fixed: Collection[_Key]) -> dict[str, _Place]:
    radii_m = {
        body.device: body_radius_m(body.track)
        for patch in floor.pose_patches
        for body in patch.observed_tracks.values()
    }
    centres = {
        robot: centre_of(*square)
        for object_id, robot in floor.claimed_by(time.monotonic_ns()).items()
        if (square := place_named(object_id))
    }
    return {
        name: _Place(pose, (floor.frame, name) in fixed, radii_m.get(name, 0.0), centres.get(name))
        for name, pose in floor.poses.items()
    }


def object_record(key: _Key, shown: FloorObject | _Marked) -> tuple[str, Any]:
    """Return the page's key and record of an object.

    `at` is the time from which the browser predicts its place. These fields are left out if they do not apply: `label`,
    `spelling` and `radius` are the id, class and size as agents have reported them, `claimed_by` is the robot that
    holds its claim, `landmark` marks a landmark that is in sight, and `dismissed` a dismissed target.
    """
    floor_object, fields = _marked(shown)
    velocity = _rounded(floor_object.vx_mps, floor_object.vy_mps)
    return _record(
        key,
        **({} if floor_object.id == key[1] else {"label": floor_object.id}),
        **{name: value for name, value in fields.items() if value},
        kind=floor_object.kind,
        position=_rounded(floor_object.x_m, floor_object.y_m),
        velocity=velocity,
        error=round(floor_object.error_m, 2),
        observers=floor_object.observers,
        at=floor_object.at_ns // 1_000_000 if any(velocity) else 0,
    )


def observer_record(key: _Key, observer: Observing) -> tuple[str, Any]:
    """Return the page's key and record of a living observer.

    `doubted` is the ground on which its unplaced detections may be; an empty list stands for the whole frame.
    """
    pose, covers, unplaced = observer.report.pose, observer.report.covers, observer.report.unplaced
    return _record(
        key,
        pose=pose and _rounded(*pose),
        outline=_flat(covers.outline) if covers else [],
        blind=[_flat(polygon) for polygon in covers.blind] if covers else [],
        doubted=unplaced and _flat(unplaced.ground or ()),
    )


def zone_record(key: _Key, zone: Zone) -> tuple[str, Any]:
    """Return the page's key and record of a zone. Its `count` is None, never 0, while it is not watched."""
    return _record(key, outline=_flat(zone.outline), count=zone.count(), least=zone.at_least())


def hall_record(key: _Key, hall: Hall) -> tuple[str, Any]:
    """Return the page's key and record of a frame's walls and shelves."""
    return _record(
        key,
        walls=_flat(hall.walls or ()),
        shelves=[_flat(shelf.outline) for shelf in hall.shelves],
    )


def scanned_record(key: _Key, _: object) -> tuple[str, Any]:
    """Return the page's key and record of a frame in which only scans can show that ground is free."""
    return _record(key)


def searched_record(key: _Key, fields: dict[str, Any]) -> tuple[str, Any]:
    """Return the page's key and record of a frame's searched ground."""
    return _record(key, **fields)


def place_record(key: _Key, place: _Place) -> tuple[str, Any]:
    """Return the page's key and record of a device with a pose. `searches` is the area that it has claimed, if any."""
    area = [at_m + side * PLACE_M / 2 for side in (-1, 1) for at_m in place.searches or ()]
    return _record(
        key,
        pose=_rounded(*place.pose),
        fixed=place.is_fixed,
        radius=place.radius_m,
        searches=area or None,
    )


def _record(key: _Key, **fields: Any) -> tuple[str, Any]:
    frame, name = key
    return f"{frame} {name}", {"frame": frame, "name": name, **fields}


def _rounded(*numbers: float) -> list[float]:
    return [round(number, 2) for number in numbers]


def _flat(polygon: Polygon) -> list[float]:
    """Return x and y of all points in one list."""
    return [round(coordinate, 2) for point in polygon for coordinate in point]
