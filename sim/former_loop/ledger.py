"""The log of what each observer has truly scanned and detected, and of when that has reached each device."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from dataclasses import dataclass, field
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

from sim.former_loop.hall import is_inside

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.apps.hall.layout import Box, Point
    from flockmq_agent.apps.hall.sight import View
    from sim.former_loop.hall import Mover
    from sim.former_loop.plan import ObserverPlan
    from sim.former_loop.robot import Robot

__all__ = ["Detection", "Scan", "ScanLog", "TopView"]


class TopView(NamedTuple):
    """A view from the ceiling, which nothing blocks."""

    tile: Box

    def sees(self, point: Point) -> bool:
        """Return whether a point is in the view."""
        return is_inside(self.tile, point)

    def outline(self) -> list[Point]:
        """Return the polygon of the view."""
        return list(self.tile.corners)


class Detection(NamedTuple):
    """One detection in one scan."""

    thing: Mover | Robot | None
    """None for a ghost."""
    kind: str
    at_s: float
    place: Point
    """The true position, plus the sensor's noise."""
    error_m: float
    """How far the age of its observer's pose may misplace it."""


@dataclass(slots=True)
class Scan:
    """One scan, or one pose of a robot with a body."""

    at_s: float
    stated: View | TopView | None
    """The ground that the observer claims to have seen; None if the scan is not usable."""
    detections: list[Detection]
    error_m: float = 0.0
    """How far the age of its observer's pose may misplace the stated ground."""
    is_reported: bool = True
    """False if the observer has sent no report, since it held the last one to be still true."""
    steady: dict[str, Detection] = field(default_factory=dict)
    """By name: the last detection of each thing that is in two of the observer's last three scans."""


class ScanLog:
    """The scans of one observer; or, without `observer`, the poses of one robot."""

    def __init__(self, device: str, observer: ObserverPlan | None = None) -> None:
        self.device, self.observer = device, observer
        self.scans: list[Scan] = []
        self._arrived: defaultdict[str, list[tuple[float, Scan]]] = defaultdict(list)

    def add(self, scan: Scan, arrivals_s: dict[str, float]) -> None:
        """Note a scan, and when it arrives at each device."""
        self.scans.append(scan)
        for device, at_s in arrivals_s.items():
            self._arrived[device].append((at_s, scan))

    def known(self, device: str, at_s: float, since_s: float = -math.inf) -> Iterator[Scan]:
        """Yield the scans made since `since_s` that had reached a device before `at_s`, the newest first."""
        arrived = self._arrived[device]
        for index in reversed(range(bisect_right(arrived, at_s, key=itemgetter(0)))):
            if arrived[index][1].at_s < since_s:
                return
            yield arrived[index][1]
