"""`FloorBasis`: the scans and the pose from which a model or a command's curve has computed one decision."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.ground import REACH_M, Need, Sector
from flockmq_agent.world.values.floor_values import FloorMoment

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.floor.own_pose import OwnPose
    from flockmq_agent.world.floor.view import Floor

NEAR_M: Final = 5.0
"""The radius in which scans' ages are checked first for an input without a range. It is a braking distance, so that a
slow camera further away does not make a command fall back."""


class FloorBasis:
    """The floors at one moment. They are immutable, so a later scan cannot make an old result look fresh.

    Args:
        floors: The floors by frame.
        device: This device's id.
        own: The robot's newest pose.
        at_ns: The moment.
        needs: What the inputs read; nothing for a result without floor inputs.

    Attributes:
        moments: By need: the view from which it is read. The needs of one frame share a view, and so its geometry.
    """

    def __init__(
        self,
        floors: Mapping[str, Floor],
        device: str,
        own: OwnPose | None,
        at_ns: int,
        needs: Iterable[Need] = (),
    ) -> None:
        self.floors, self.own, self.at_ns, self._device = floors, own, at_ns, device
        self._by_frame: dict[str, FloorMoment] = {}
        self.moments = {need: self.moment_of(need.frame) for need in needs}

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds of objects, such as `person`, that the decision's inputs read."""
        return frozenset(kind for need in self.moments for kind in need.kinds)

    def moment_of(self, frame: str) -> FloorMoment:
        """Return the floor of a frame at the decision's time. An empty name means the frame of the device's pose."""
        if frame not in self._by_frame:
            new = FloorMoment(self.floors, frame, self._device, self.at_ns, self.own, decides=True)
            self._by_frame[frame] = self._by_frame.setdefault(new.floor.frame, new)
        return self._by_frame[frame]

    def age_max_ns(self) -> int:
        """Return the age of the oldest scan or pose on the inputs' floors, whether or not the inputs depend on it."""
        moments = self._by_frame.values()
        patches = [patch for one in moments for patch in one.floor.track_index.reports]
        scans = [self.at_ns - patch.observer.scanned_ns for patch in patches if patch.observer]
        return max([*scans, *(moment.pose_age_ns for moment in moments)], default=0)

    def newest_scan_ns(self) -> int:
        """Return the time of the newest scan of the areas that the inputs read; 0 if there is none."""
        circles = {
            (moment.floor, moment.circle(need.where))
            for need, moment in self.moments.items()
            if moment.floor.observers
        }
        observers = (
            observer
            for floor, circle in circles
            if circle
            for observer in floor.observers_near(circle)
        )
        return max((observer.scanned_ns for observer in observers), default=0)


def oldest_scan(need: Need, moment: FloorMoment) -> tuple[int, str] | None:
    """Return time and observer of the oldest scan needed to cover an input's area; None if no scan covers it."""
    if not moment.floor.observers:  # only agents report, so the costly survey would find no scan
        return None
    where = need.where
    tried = [where]
    if isinstance(where, Sector) and where.range_m == math.inf:
        tried = [where.limited(NEAR_M), where.limited(REACH_M)]
    oldest = [_oldest_on(tried, kind, moment) for kind in need.kinds or [None]]
    return min(((each.scanned_ns, each.name) for each in oldest if each), default=None)


def _oldest_on(
    tried: Sequence[Sector | str], kind: str | None, moment: FloorMoment
) -> Observing | None:
    """Return the observer of the oldest scan needed for the first of some areas that has one.

    Observers that state no coverage are the last resort.
    """
    for ground in filter(None, map(moment.ground, tried)):
        if oldest := moment.floor.survey(ground, kind).oldest:
            return oldest
        if unstated := [
            observer
            for observer in moment.floor.observers_near(ground.circle)
            if not (observer.report.covers or observer.is_blind)
            and (kind is None or observer.detects(kind))
        ]:
            return max(unstated, key=lambda observer: observer.scanned_ns)
    return None
