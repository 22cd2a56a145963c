"""The recent transforms of tf. This module does no I/O and reads no clock, which `tf2_ros` would not allow."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import deque
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

SAMPLES_MAX: Final = 1_000
"""Transforms kept for each frame: five seconds of odometry at 200 Hz."""
FRAMES_MAX: Final = 1_000
"""Frames kept, several times those of a humanoid. A tracker may invent a frame for each object."""
HOLD_S: Final = 0.1
"""How long a transform is used after its stamp, since a detection can overtake odometry at 10 Hz."""
CORRECTION_HOLD_S: Final = 1.5
"""The same for the localiser's correction of odometry, which changes slowly and comes late. A pose lasts as long."""
RESET_S: Final = 2.0
"""A stamp that goes back by more than this means that the clock was reset, as in a simulation."""


class PlacementError(Exception):
    """Something cannot be placed in space or time. The message has the cause and the remedy."""


class Transform(NamedTuple):
    """A frame's origin and orientation in its parent."""

    translation: Sequence[float]
    rotation: Sequence[float]
    """A quaternion as x, y, z and w."""

    def apply(self, point: Sequence[float]) -> list[float]:
        """Return a point of the frame in the parent's coordinates."""
        norm = math.hypot(*self.rotation)
        *axis, w = (component / norm for component in self.rotation)
        once = _cross(axis, point)
        parts = zip(point, once, _cross(axis, once), self.translation, strict=True)
        return [start + 2 * (w * first + second) + shift for start, first, second, shift in parts]

    def towards(self, other: Transform, share: float) -> Transform:
        """Interpolate, turning the shorter way."""
        alignment = sum(a * b for a, b in zip(self.rotation, other.rotation, strict=True))
        rotation = [component if alignment >= 0 else -component for component in other.rotation]
        return Transform(
            _between(self.translation, other.translation, share),
            _between(self.rotation, rotation, share),
        )


class _Link(NamedTuple):
    parent: str
    child: str
    samples: deque[tuple[float, Transform]]

    @property
    def newest_s(self) -> float:
        return self.samples[-1][0]

    def at(self, at_s: float, hold_s: float) -> Transform:
        if self.newest_s == math.inf or 0 <= at_s - self.newest_s <= hold_s:
            return self.samples[-1][1]
        if not self.samples[0][0] <= at_s <= self.newest_s:
            raise PlacementError(
                f"tf has {self.parent} to {self.child} from {self.samples[0][0]:.2f} until {self.newest_s:.2f} s, "
                f"but not for {at_s:.2f} s; if that lasts, check its publisher, and use_sim_time of all nodes"
            )
        index = bisect_left(self.samples, at_s, lo=1, key=itemgetter(0))
        (before_s, before), (after_s, after) = self.samples[index - 1], self.samples[index]
        return before.towards(after, (at_s - before_s) / (after_s - before_s))


class TransformTree:
    """The frames below the map's frame, `root`, one of which is the robot's `base`.

    A query without an answer raises `PlacementError`.
    """

    def __init__(self, root: str, base: str) -> None:
        self._root, self._base = root.lstrip("/"), base.lstrip("/")
        self._links: dict[str, _Link] = {}

    def add(self, parent: str, child: str, stamp_s: float, transform: Transform) -> None:
        """Add a transform; a static one has an infinite stamp. One that is invalid or overtaken is ignored."""
        is_rotation = math.isclose(math.hypot(*transform.rotation), 1, abs_tol=0.01)
        if not (is_rotation and math.isfinite(sum(transform.translation))):
            return
        parent, child = parent.lstrip("/"), child.lstrip("/")
        link = self._links.get(child)
        if link is None or link.parent != parent or stamp_s <= link.newest_s - RESET_S:
            self._links[child] = _Link(parent, child, deque([(stamp_s, transform)], SAMPLES_MAX))
        elif stamp_s > link.newest_s:
            link.samples.append((stamp_s, transform))
        if len(self._links) > FRAMES_MAX:
            del self._links[min(self._links.values(), key=lambda link: link.newest_s).child]

    def newest(self, frame: str) -> tuple[float, str]:
        """Return the last time for which a frame's place is known, and the transform that ends then."""
        return min(
            (link.newest_s, f"{link.parent} to {link.child}")
            for link in self._path(frame, self._root)
        )

    def place(
        self, frame: str, at_s: float, points: Sequence[Sequence[float]]
    ) -> Sequence[Sequence[float]]:
        """Return points of a frame in the map's coordinates."""
        correction = self._correction()
        for link in self._path(frame, self._root):
            hold_s = CORRECTION_HOLD_S if link is correction else HOLD_S
            points = list(map(link.at(at_s, hold_s).apply, points))
        return points

    def place_on_robot(
        self, frame: str, at_s: float, points: Sequence[Sequence[float]]
    ) -> Sequence[Sequence[float]]:
        """Return points of a sensor's frame relative to the robot, which needs no localisation."""
        for link in self._path(frame, self._base):
            points = list(map(link.at(at_s, HOLD_S).apply, points))
        return points

    def pose(self, frame: str, at_s: float) -> tuple[float, float, float]:
        """Return a frame's x, y and heading on the map."""
        (x, y, _), ahead = self.place(frame, at_s, [(0, 0, 0), (1, 0, 0)])
        return x, y, math.atan2(ahead[1] - y, ahead[0] - x)

    def _correction(self) -> _Link | None:
        """Return the localiser's transform, if the robot's odometry is another one below it."""
        try:
            path = self._path(self._base, self._root)
        except PlacementError:
            return None
        moving = [link for link in path if link.newest_s < math.inf]
        return moving[-1] if len(moving) > 1 else None

    def _path(self, frame: str, target: str) -> list[_Link]:
        path: list[_Link] = []
        reached = frame.lstrip("/")
        while reached != target:
            if reached not in self._links or len(path) > len(self._links):
                raise PlacementError(
                    f'tf leads from "{frame}" only to "{reached}", not to "{target}"; start the localisation, '
                    "or correct map_frame, base_frame or the frame_id; in a namespace, a shared tree needs tf:=/tf"
                )
            path.append(self._links[reached])
            reached = path[-1].parent
        return path


def is_named_after(frame: str, namespace: str) -> bool:
    """Return whether a frame has a namespace as its prefix. Any other frame of a shared tree may be another robot's."""
    prefix = namespace.strip("/")
    return bool(prefix) and frame.lstrip("/").startswith((f"{prefix}/", f"{prefix}_"))


def _cross(a: Sequence[float], b: Sequence[float]) -> tuple[float, float, float]:
    return a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]


def _between(start: Sequence[float], end: Sequence[float], share: float) -> list[float]:
    return [a + (b - a) * share for a, b in zip(start, end, strict=True)]
