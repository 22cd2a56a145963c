"""Chooses the objects and observers that explain a command. This module does no I/O and reads no clock."""

from __future__ import annotations

import math
from itertools import islice
from typing import TYPE_CHECKING, Final

from flockmq.features.hall.stops.records import Scene, SceneObject, SceneObserver, SceneZone
from flockmq_agent.world.floor.coverage import may_see
from flockmq_agent.world.floor.ground import REACH_M, Sector
from flockmq_agent.world.values.floor_values import FloorField

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.contract.payloads.floor import Polygon
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.ground import Need
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.values.floor_values import FloorMoment

OBJECTS_MAX: Final = 16
"""Objects in a scene, at about 170 bytes each: four times what the usual model takes."""
OBSERVERS_MAX: Final = 12
"""Observers in a scene: the nine cameras of a grid around a robot, and three more."""
POINTS_MAX: Final = 160
"""A coverage with more points than this, 2 kB, is not drawn. A sector among shelves has up to 128."""


def search_surroundings(moment: FloorMoment) -> Iterator[object]:
    """Find the ways to the objects around a robot, one in each step. That is most of the work of `scene_of`."""
    return moment.nearby((), Sector(REACH_M)) if moment.pose else iter(())


def scene_of(moment: FloorMoment, needs: Collection[Need], age_max_ms: int) -> Scene:
    """Return the objects that the inputs read, then others nearby, and the observers of these and of their ground."""
    floor = moment.floor
    places: list[Sector | str] = [Sector(REACH_M)] if moment.pose else []
    zones = {need.where for need in needs if isinstance(need.where, str)} & floor.outlines.keys()
    sources: list[CautiousObject] = []
    for need in needs:
        where, count = need.where, OBJECTS_MAX // len(needs) or 1
        if where in zones:
            sources += moment.objects_on(where, need.kinds)[:count]
        elif moment.pose and isinstance(where, Sector):
            # Objects beyond those that are read may come as samples, and their observers would seem late.
            rows = min(need.rows, count) if where.range_m == math.inf else count
            sources += [near.source for near in islice(moment.nearby(need.kinds, where), rows)]
    places += sorted(zones)
    sources += [source for where in places for source in moment.objects_on(where, ())]
    unique = list({id(source): source for source in sources}.values())
    objects = [_object(source, moment) for source in unique[:OBJECTS_MAX]]

    witnesses = {name for scene_object in objects for name in scene_object.observers}
    grounds = list(filter(None, map(moment.ground, places)))
    living = {observer.name: observer for observer in floor.observers}
    observers = [
        _observer(observer, moment.now_ns, age_max_ms, is_living=name in living)
        for name, observer in (
            {observer.name: observer for observer in floor.dark} | living
        ).items()
        if name in witnesses or any(may_see(observer, ground) for ground in grounds)
    ]
    observers.sort(key=lambda observer: (not observer.flaw, observer.name not in witnesses))
    return Scene(
        floor.frame,
        [round(coordinate, 2) for coordinate in moment.pose] if moment.pose else None,
        objects,
        len(unique) - len(objects),
        observers[:OBSERVERS_MAX],
        [_zone(name, moment) for name in sorted(zones)],
    )


def _object(source: CautiousObject, moment: FloorMoment) -> SceneObject:
    floor_object, places = source.object, source.places(moment.now_ns)
    origin = moment.pose[:2] if moment.pose else places[0]
    distance_m, (x, y) = min((math.dist(origin, place), place) for place in places)
    return SceneObject(
        floor_object.id,
        floor_object.kind,
        (round(x, 2), round(y, 2)),
        (round(floor_object.vx_mps, 2), round(floor_object.vy_mps, 2)),
        round(floor_object.error_m, 2),
        round(distance_m, 2) if moment.pose else None,
        sorted({observed.observer for observed in source.observed_tracks})[:OBSERVERS_MAX],
        source.is_lost,
    )


def _observer(
    observer: Observing, now_ns: int, age_max_ms: int, *, is_living: bool
) -> SceneObserver:
    age_ms = max(now_ns - observer.scanned_ns, 0) // 1_000_000
    is_late = age_ms >= age_max_ms - 1  # a command gives up in the last millisecond
    flaw = (
        "failed" if not is_living else "blind" if observer.is_blind else "late" if is_late else ""
    )
    covers = observer.report.covers
    if flaw or not covers or sum(map(len, (covers.outline, *covers.blind))) > POINTS_MAX:
        return SceneObserver(observer.name, age_ms, flaw, [], [])
    return SceneObserver(
        observer.name, age_ms, "", _flat(covers.outline), [*map(_flat, covers.blind)]
    )


def _zone(name: str, moment: FloorMoment) -> SceneZone:
    count, least = (moment.value(FloorField(name, "", field)) for field in ("count", "at_least"))
    return SceneZone(name, _flat(moment.floor.outlines[name]), count, least)


def _flat(polygon: Polygon) -> list[float]:
    return [round(coordinate, 2) for point in polygon for coordinate in point]
