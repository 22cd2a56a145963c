"""What a sensor on a robot can see."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from sim.driving.geometry import is_hidden, relative

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sim.driving.facts import Thing
    from sim.driving.geometry import Box, Point, Pose

__all__ = ["Sight"]


class Sight(NamedTuple):
    """A sector that ends at shelves."""

    pose: Pose
    range_m: float
    view_deg: float
    shelves: Sequence[Box]

    def sees(self, point: Point) -> bool:
        """Return whether a point is in view."""
        ahead_m, left_m = relative(self.pose, point)
        return (
            math.hypot(ahead_m, left_m) <= self.range_m
            and abs(math.degrees(math.atan2(left_m, ahead_m))) <= self.view_deg / 2
            and not is_hidden(self.pose[:2], point, self.shelves)
        )

    def visible(self, things: Sequence[Thing]) -> list[Thing]:
        """Return the things in view whose middle no other body hides."""
        seen = [each for each in things if self.sees(each.place)]
        return [each for each in seen if not any(self._hides(other, each) for other in seen)]

    def _hides(self, near: Thing, far: Thing) -> bool:
        x, y, _ = self.pose
        towards = x, y, math.atan2(far.place[1] - y, far.place[0] - x)
        ahead_m, left_m = relative(towards, near.place)
        clear_m = math.dist((x, y), far.place) - far.radius_m
        return 0 < ahead_m < clear_m and abs(left_m) < near.radius_m
