"""Turns ROS messages into poses and scans, each as old as its stamp. This module does no I/O and reads no clock."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_ros.transforms import PlacementError, Transform, TransformTree

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_ros.settings import Settings

AHEAD_S_MAX: Final = 0.1
"""How far a stamp may be in the future: one step of a simulator's clock at 10 Hz."""
AGE_S_MAX: Final = 1.5
"""The age from which a stamp is named as a fault. The device's poses last as long."""
BOX_M_MAX: Final = 5.0
"""A larger box whose centre has no z is in pixels, as depth cameras give it (an estimate)."""


class _Found(NamedTuple):
    kind: str
    frame: str
    point: tuple[float, ...] | None


class Reporter:
    """Makes the robot's reports.

    A detection that cannot be placed is sent without a position, so that the device counts the robot's view as
    unwatched. An empty message that cannot be placed raises `PlacementError`, and never becomes an empty scan.

    Attributes:
        has_own_tree: Whether a moving transform has arrived on the robot's own topic.
        problem: Why a detection of the last scan has no position; empty if all have one.
    """

    def __init__(self, settings: Settings) -> None:
        self._base, self._kind = settings.base_frame, settings.kind
        self._tree = self._own = TransformTree(settings.map_frame, settings.base_frame)
        self._shared = TransformTree(settings.map_frame, settings.base_frame)
        self.has_own_tree = False
        self._reported_s = math.nan
        self.problem = ""

    def add_transforms(
        self, message: Any, *, is_static: bool = False, is_shared: bool = False
    ) -> None:
        """Take a `TFMessage`. The tree that namespaces share is kept apart, and serves until the robot has its own."""
        tree = self._shared if is_shared else self._own
        if not (is_static or self.has_own_tree):
            self._tree, self.has_own_tree = tree, not is_shared
        for stamped in message.transforms:
            rotation = stamped.transform.rotation
            transform = Transform(xyz(stamped.transform.translation), (*xyz(rotation), rotation.w))
            stamp_s = math.inf if is_static else _seconds(stamped.header.stamp)
            tree.add(stamped.header.frame_id, stamped.child_frame_id, stamp_s, transform)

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
        objects = [
            _Found(self._kind, message.header.frame_id, xyz(pose.position))
            for pose in message.poses
        ]
        return self._scan(message.header, objects, now_s)

    def scan_of_detections(self, message: Any, now_s: float) -> dict[str, Any]:
        """Return the scan for a `Detection3DArray`. Ids are left out, since some detectors put the class there."""
        objects = []
        for detection in message.detections:
            kind, point = self._kind, None
            if detection.results:
                best = max(detection.results, key=lambda result: result.hypothesis.score)
                kind, stated = best.hypothesis.class_id or kind, xyz(best.pose.pose.position)
                point = stated if any(stated) else None
            frame = detection.header.frame_id or message.header.frame_id
            objects.append(_Found(kind, frame, point or _centre(detection.bbox)))
        return self._scan(message.header, objects, now_s)

    def _scan(self, header: Any, objects: list[_Found], now_s: float) -> dict[str, Any]:
        at_s, self.problem = _seconds(header.stamp), ""
        try:
            scan: dict[str, Any] = _dated("the message", at_s, now_s)
        except PlacementError as error:
            if not objects:
                raise
            self.problem = str(error)
            return {"objects": [{"kind": detected.kind} for detected in objects]}
        if not objects:
            self._place(header.frame_id, at_s, (0, 0, 0))  # an unknown sensor shows no free ground
        with suppress(PlacementError):  # the device then uses the poses that it has
            scan["pose"] = self._tree.pose(self._base, at_s)
        return {"objects": [self._sighting(detected, at_s) for detected in objects], **scan}

    def _sighting(self, detected: _Found, at_s: float) -> dict[str, Any]:
        if detected.point is None or not math.isfinite(sum(detected.point)):
            self.problem = "a detection has no position in metres; fill in its pose or bbox.center"
            return {"kind": detected.kind}
        try:
            return {"kind": detected.kind, **self._place(detected.frame, at_s, detected.point)}
        except PlacementError as error:
            self.problem = str(error)
            return {"kind": detected.kind}

    def _place(self, frame: str, at_s: float, point: Sequence[float]) -> dict[str, Any]:
        """Return a point on the map, or relative to the robot if the localisation has not reached its time."""
        try:
            ((x, y, _),) = self._tree.place(frame, at_s, [point])
        except PlacementError:
            with suppress(PlacementError):
                ((x, y, _),) = self._tree.place_on_robot(frame, at_s, [point])
                return {"x": x, "y": y, "frame": "self"}
            raise
        return {"x": x, "y": y}


def xyz(vector: Any) -> tuple[float, ...]:
    """Return the numbers of a ROS point or vector."""
    return vector.x, vector.y, vector.z


def _centre(box: Any) -> tuple[float, ...] | None:
    """Return the centre of a box; None if it is unset, or in pixels."""
    centre = xyz(box.center.position)
    is_usable = any(centre) and (centre[2] or max(xyz(box.size)) <= BOX_M_MAX)
    return centre if is_usable else None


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
