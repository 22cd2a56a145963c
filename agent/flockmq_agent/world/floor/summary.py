"""A floor as plain values for JSON: for `flockmq status --world`, the page, and the `local/flockmq/floor/` topics."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.world.floor.claims import holders
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.ground import REACH_M
from flockmq_agent.world.floor.index import Circle

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.world.floor.objects import FloorObject
    from flockmq_agent.world.floor.view import Floor, Zone


def floor_summary(floor: Floor, device: str, now_ns: int) -> dict[str, Any]:
    """Return the objects, zones, observers and poses of a floor, as a device knows them."""
    return {
        "objects": objects_summary(floor, device, now_ns),
        "zones": {
            name: {**zone_summary(zone), "outline": zone.outline}
            for name, zone in floor.zones.items()
        },
        "observers": [
            {
                "device": observer.device,
                "sensor": observer.sensor,
                "age_ms": (now_ns - observer.published_ns) // 1_000_000,
                "report": msgspec.to_builtins(observer.report),
            }
            for observer in floor.observers
        ],
        "poses": dict(floor.poses),
    }


def objects_summary(floor: Floor, device: str, now_ns: int) -> list[dict[str, Any]]:
    """Return all objects: the nearest to the device first if it has a pose, otherwise by id."""
    pose = floor.poses.get(device)
    if pose is None:
        ordered = [floor.objects[object_id] for object_id in sorted(floor.objects)]
    else:
        ordered = sorted(
            floor.objects.values(),
            key=lambda floor_object: (
                math.dist(pose[:2], (floor_object.x_m, floor_object.y_m)),
                floor_object.id,
            ),
        )
    return [_object_summary(floor, floor_object, pose, now_ns) for floor_object in ordered]


def nearest_summary(floor: Floor, device: str, now_ns: int) -> dict[str, dict[str, Any]]:
    """Return, as JSON values, the nearest possible object of each kind to a device, which must have a pose."""
    pose = floor.poses[device]
    nearest = {
        kind: floor_object
        for kind in sorted(floor.kinds)
        for floor_object in floor.nearest(*pose[:2], 1, [kind])
    }
    return {
        kind: _object_summary(floor, floor_object, pose, now_ns)
        for kind, floor_object in nearest.items()
    }


def around_summary(floor: Floor, device: str, now_ns: int) -> list[dict[str, Any]]:
    """Return the other objects that may be within `REACH_M` of a device, nearest first. The device needs a pose."""
    pose = floor.poses[device]
    count = len(floor.without_body(floor.cautious_in(Circle(pose[:2], REACH_M))))
    return [
        _object_summary(floor, floor_object, pose, now_ns)
        for floor_object in floor.nearest(*pose[:2], count)
        if math.dist(pose[:2], (floor_object.x_m, floor_object.y_m)) <= REACH_M
    ]


def zone_summary(zone: Zone) -> dict[str, Any]:
    """Return what is known about a zone. Its `count` is null, never 0, while it is not watched.

    A zone that is watched for some kinds lists them in `only_kinds`; objects of other kinds may be there unseen.
    """
    only_kinds = zone.only_kinds
    is_watched = only_kinds != ()
    return {
        "watched": is_watched,
        **({"only_kinds": list(only_kinds)} if only_kinds else {}),
        "count": zone.at_least() if is_watched else None,
        "at_least": zone.at_least(),
        "kinds": dict(sorted(zone.kinds.items())),
        "objects": sorted(occupant.id for occupant in zone.objects),
    }


def _object_summary(
    floor: Floor, floor_object: FloorObject, pose: Pose | None, now_ns: int
) -> dict[str, Any]:
    observed_tracks = floor.track_index.observed_tracks(floor_object.id)
    claims = [robot for robot in floor.claims if robot.claim.object == floor_object.id]
    holder = holders(claims, now_ns).get(floor_object.id)
    obstacle = next((observed.obstacle for observed in observed_tracks if observed.obstacle), "")
    summary = {
        "id": floor_object.id,
        **({"obstacle": obstacle} if obstacle else {}),
        "kind": floor_object.kind,
        "x_m": round(floor_object.x_m, 2),
        "y_m": round(floor_object.y_m, 2),
        "vx_mps": round(floor_object.vx_mps, 2),
        "vy_mps": round(floor_object.vy_mps, 2),
        "error_m": round(floor_object.error_m, 2),
        "age_ms": max(now_ns - floor_object.at_ns, 0) // 1_000_000,
        "observers": floor_object.observers,
        **({"claimed_by": holder} if holder else {}),
    }
    if pose is not None:
        ahead_m, left_m = to_pose(pose, floor_object.x_m, floor_object.y_m)
        summary["distance_m"] = round(math.hypot(ahead_m, left_m), 2)
        summary["bearing_rad"] = round(math.atan2(left_m, ahead_m), 3)
    return summary
