"""Turns ROS messages into poses and scans, each as old as its stamp. This module does no I/O and reads no clock."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

from flockmq_ros.transforms import PlacementError, Transform, TransformTree

if TYPE_CHECKING:
    from flockmq_ros.settings import Settings

AHEAD_S_MAX: Final = 0.1
"""How far a stamp may be in the future: one step of a simulator's clock at 10 Hz."""
AGE_S_MAX: Final = 1.5
"""The age from which a stamp is named as a fault. The device's poses last as long."""


class Reporter:
    """Makes the robot's reports. What cannot be placed raises `PlacementError`, and never becomes an empty scan."""

    def __init__(self, settings: Settings) -> None:
        self._base, self._kind = settings.base_frame, settings.kind
        self._tree = TransformTree(settings.map_frame)
        self._reported_s = math.nan

    def add_transforms(self, message: Any, *, is_static: bool = False) -> None:
        """Take a `TFMessage`."""
        for each in message.transforms:
            rotation = each.transform.rotation
            transform = Transform(xyz(each.transform.translation), (*xyz(rotation), rotation.w))
            stamp_s = math.inf if is_static else _seconds(each.header.stamp)
            self._tree.add(each.header.frame_id, each.child_frame_id, stamp_s, transform)

    def pose(self, now_s: float) -> dict[str, Any] | None:
        """Return the robot's pose as a reading; None if tf has no newer one."""
        at_s, transform = self._tree.newest(self._base)
        if at_s == math.inf:
            raise PlacementError(
                f"{self._base} is static in tf; set base_frame to a frame that moves"
            )
        dated = _dated(f"the transform from {transform}", at_s, now_s)
        if at_s == self._reported_s:
            return None
        x, y, heading = self._tree.pose(self._base, at_s)
        self._reported_s = at_s
        return {"x_m": x, "y_m": y, "heading_rad": heading, **dated}

    def scan_of_poses(self, message: Any, now_s: float) -> dict[str, Any]:
        """Return the scan for a `PoseArray`."""
        found = [(self._kind, xyz(each.position)) for each in message.poses]
        return self._scan(message.header, found, now_s)

    def scan_of_detections(self, message: Any, now_s: float) -> dict[str, Any]:
        """Return the scan for a `Detection3DArray`. Ids are left out, since some detectors put the class there."""
        found = []
        for each in message.detections:
            if each.header.frame_id not in ("", message.header.frame_id):
                raise PlacementError(
                    "a detection has another frame_id than its array; use one frame"
                )
            kind, point = self._kind, xyz(each.bbox.center.position)
            if each.results:
                best = max(each.results, key=lambda result: result.hypothesis.score)
                kind, stated = best.hypothesis.class_id or kind, xyz(best.pose.pose.position)
                point = stated if any(stated) else point
            if not any(point):
                raise PlacementError("a detection has no position; fill in its pose or bbox.center")
            found.append((kind, point))
        return self._scan(message.header, found, now_s)

    def _scan(
        self, header: Any, found: list[tuple[str, tuple[float, ...]]], now_s: float
    ) -> dict[str, Any]:
        at_s = _seconds(header.stamp)
        dated = _dated("the message", at_s, now_s)
        places = self._tree.place(header.frame_id, at_s, [point for _, point in found])
        # A sighting without a position makes the device refuse that one, and count the scan as incomplete.
        objects = [
            {"kind": kind, "x": x, "y": y} if math.isfinite(x + y) else {"kind": kind}
            for (kind, _), (x, y, _) in zip(found, places, strict=True)
        ]
        return {"objects": objects, "pose": self._tree.pose(self._base, at_s), **dated}


def xyz(vector: Any) -> tuple[float, ...]:
    """Return the numbers of a ROS point or vector."""
    return vector.x, vector.y, vector.z


def _seconds(stamp: Any) -> float:
    return float(stamp.sec + stamp.nanosec / 1e9)


def _dated(what: str, at_s: float, now_s: float) -> dict[str, float]:
    age_s = now_s - at_s
    if not -AHEAD_S_MAX <= age_s <= AGE_S_MAX:
        raise PlacementError(
            f"{what} is stamped {abs(age_s):.1f} s {'ago' if age_s > 0 else 'ahead'}; check its publisher, "
            "the clocks, and use_sim_time of all nodes"
        )
    return {"age_ms": round(max(age_s, 0) * 1e3), "timestamp": at_s}
