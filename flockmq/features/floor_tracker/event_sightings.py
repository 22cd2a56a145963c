"""Prepares an observer's sightings for its obstacle events: each gets an id, its velocity and the floor's zones.

This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import ZONES_MAX
from flockmq_agent.core.interfaces.sensor import Sighting
from flockmq_agent.sensors.floor.placement import event_distance_m
from flockmq_agent.world.floor.geometry import contains, depth_in
from flockmq_agent.world.floor.index import Circle

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from flockmq.features.floor_tracker.own_track import OwnTrack
    from flockmq.features.floor_tracker.scan_placer import PlacedScan
    from flockmq_agent.contract.payloads.floor import Point, Polygon, Track
    from flockmq_agent.world.floor.view import Floor

ZONE_MARGIN_M: Final = 0.2
"""How far an obstacle must be outside a zone to have left it. Somebody on the edge then causes no stream of events."""


class EventSightings:
    """The obstacles of one observer.

    Args:
        sensor: The sensor's name; empty if it has none.
    """

    def __init__(self, sensor: str) -> None:
        self._prefix = f"{sensor}-" if sensor else ""
        self._zones: dict[str, tuple[str, ...]] = {}
        """By obstacle id: the floor's zones that it was in at the last scan."""

    def obstacle_id(self, track: OwnTrack, scan: PlacedScan) -> str | None:
        """Return the id of a track's obstacle events; None if it has none.

        A detection without an id gets its track's number, unless it is a camera's: those become obstacles in the image.
        """
        if track.detection.id:
            return track.detection.id
        is_numbered = track.is_confirmed and not scan.is_camera
        return f"{self._prefix}track-{track.number}" if is_numbered else None

    def of(
        self, scan: PlacedScan, tracks: Iterable[Track], numbered: Iterable[Track], floor: Floor
    ) -> list[Sighting]:
        """Return the sightings for the events of a scan.

        Args:
            scan: The scan.
            tracks: The observer's tracks after the scan.
            numbered: Those whose detections have no id. They stay obstacles while they are hidden, so that a missed
                detection does not cause two events.
            floor: The floor, for its zones.
        """
        by_obstacle = {track.obstacle: track for track in tracks}
        added = [_sighting(track.obstacle, track, scan) for track in numbered if track.obstacle]
        sightings = [*scan.sightings, *added]
        near = _zones_near(by_obstacle.values(), scan, floor) if floor.outlines else {}
        before, self._zones = self._zones, {}
        for index in range(len(sightings)):
            sighting = sightings[index]
            if not sighting.tracked or sighting.x_m is None or sighting.y_m is None:
                continue
            track = by_obstacle.get(sighting.id)
            position = track.position if track else (sighting.x_m, sighting.y_m)
            zones = _zones_at(position, before.get(sighting.id, ()), near) if near else ()
            self._zones[sighting.id] = zones
            if zones:
                zones = tuple(dict.fromkeys((*sighting.zones, *zones)))[:ZONES_MAX]
                sightings[index] = sighting = sighting._replace(zones=zones)
            if track and not sighting.velocity_mps:
                sightings[index] = sighting._replace(velocity_mps=track.velocity)
        return sightings


def _sighting(obstacle: str, track: Track, scan: PlacedScan) -> Sighting:
    distance_m = event_distance_m(scan.pose, track.position)
    return Sighting(
        obstacle, track.kind, "", distance_m, *track.position, frame=scan.frame, tracked=True,
        velocity_mps=track.velocity,
    )  # fmt: skip


def _zones_near(tracks: Iterable[Track], scan: PlacedScan, floor: Floor) -> dict[str, Polygon]:
    places = [track.position for track in tracks]
    places += [(s.x_m, s.y_m) for s in scan.sightings if s.x_m is not None and s.y_m is not None]
    ground, circles = Circle.around(places, ZONE_MARGIN_M), floor.layouts.circles
    return {name: zone for name, zone in floor.outlines.items() if ground.touches(*circles[name])}


def _zones_at(
    position: Point, was_in: Collection[str], outlines: Mapping[str, Polygon]
) -> tuple[str, ...]:
    return tuple(
        name
        for name, outline in outlines.items()
        if contains(outline, *position)
        or (name in was_in and depth_in(outline, *position) > -ZONE_MARGIN_M)
    )
