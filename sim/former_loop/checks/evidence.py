"""No order above the fallback outlives its evidence: the checks `fresh`, `required` and `watched`."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from sim.former_loop.checks.tolerances import GAP_M, TIMER_S, around
from sim.former_loop.clock import now_s
from sim.former_loop.settings import FALLBACK_MPS, RANGE_M
from sim.randomness import stream

if TYPE_CHECKING:
    from flockmq_agent.apps.hall.layout import Point
    from sim.former_loop.ledger import Scan
    from sim.former_loop.robot import Robot
    from sim.former_loop.site import Site

__all__ = ["EvidenceChecks"]

POINTS: Final = 5
"""Random points of the ground that are checked in each step, which makes a hundred in a second."""
REPORT_LIFE_S: Final = 2.5
"""After this time, the ground of a silent observer is unwatched instead of old."""


class EvidenceChecks:
    """Checks the age of everything that the present order of one robot rests on."""

    def __init__(self, site: Site, robot: Robot) -> None:
        self._site, self._robot = site, robot
        self._random = stream(site.plan.seed, f"ground {robot.name}")

    def on_step(self) -> None:
        """Look for missing evidence, and check that the order is then no faster than the fallback."""
        site, robot, plan = self._site, self._robot, self._robot.plan
        decided_s = robot.order.decided_s
        if decided_s is None or (plan.control == "command" and robot.name not in site.devices):
            return
        since_s = now_s() - plan.age_max_s - TIMER_S
        if decided_s < since_s:
            self._lacks("fresh", f"the model's input is from {decided_s:.2f} s")
            return
        if (posed_s := decided_s - robot.pose_age_s(decided_s + 1e-6)) < since_s:
            self._lacks("fresh", f"the pose is from {posed_s:.2f} s")
        for name in plan.requires:
            if not any(
                scan.stated for scan in site.scans[name].known(robot.name, now_s(), since_s)
            ):
                self._lacks("required", f"{name} has given no usable scan since {since_s:.2f} s")
        self._check_ground(decided_s, since_s)

    def _check_ground(self, decided_s: float, since_s: float) -> None:
        site, robot = self._site, self._robot
        fresh: list[Scan] = []
        newest: list[Scan] = []
        for log in site.scans.values():
            if log.observer and log.observer.reports("person"):
                known = log.known(robot.name, decided_s + 1e-6, decided_s - REPORT_LIFE_S)
                scans = [each for each in known if each.is_reported]
                fresh += [each for each in scans if each.at_s >= since_s]
                newest += [each for each in scans[:1] if each.at_s > site.started_s[robot.name]]
        x, y, heading = pose = robot.pose(decided_s)
        for _ in range(POINTS):
            distance_m = RANGE_M * math.sqrt(self._random.random())
            angle = heading + math.radians(robot.plan.view_deg) * (self._random.random() - 0.5)
            point = x + distance_m * math.cos(angle), y + distance_m * math.sin(angle)
            if any(each.stated and each.stated.sees(point) for each in fresh):
                continue
            inside_m = min(RANGE_M - distance_m, robot.locate(pose, point)[1])
            if not site.plan.hall.is_free(point):
                continue
            text = f"no scan since {since_s:.2f} s covers ({point[0]:.2f}, {point[1]:.2f})"
            if (
                inside_m < GAP_M + robot.pose_error_m(decided_s, distance_m)
                or not site.plan.hall.is_free(point, GAP_M)
                or any(any(_covered(each, point)) for each in fresh)
            ):
                site.counts["not judged: unwatched ground within its tolerance of an edge"] += 1
                continue
            if robot.plan.is_watched:
                self._lacks("watched", text)
            elif any(all(_covered(each, point)) for each in newest):
                self._lacks("fresh", f"{text}, but an older one does")
            elif robot.order.speed_mps > FALLBACK_MPS:
                site.counts["excused: unwatched ground, for a command without `watched`"] += 1
            return

    def _lacks(self, check: str, what: str) -> None:
        self._site.counts[f"checked: {check}"] += 1
        if (speed_mps := self._robot.order.speed_mps) > FALLBACK_MPS:
            self._site.violate(check, self._robot.name, f"{speed_mps:.2f} m/s although {what}")


def _covered(scan: Scan, point: Point) -> list[bool]:
    """Return whether a scan covers each of some points within its tolerance of a point."""
    points = around(point, GAP_M) + (around(point, GAP_M + scan.error_m) if scan.error_m else [])
    return [scan.stated is not None and scan.stated.sees(each) for each in points]
