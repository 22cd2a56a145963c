"""Always stopping is no solution: the checks `steady` and `full-speed`."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from sim.former_loop.checks.tolerances import MISSED_S, SMOOTHING_M, TICK_S, VELOCITY_S
from sim.former_loop.clock import BOOT_S, now_s
from sim.former_loop.plan import OF_LINKS
from sim.former_loop.settings import FALLBACK_MPS, FULL_MPS, RESUME_M, SLOW_M

if TYPE_CHECKING:
    from sim.former_loop.ledger import Detection, ScanLog
    from sim.former_loop.robot import Robot
    from sim.former_loop.site import Site

__all__ = ["LivenessChecks"]

GROUND_M: Final = 5.0
"""The radius of the ground whose scans may age a result."""
RESUME_S: Final = 1.5
"""How long a command that has chattered waits for unbroken evidence."""
BACKLOG_S: Final = 1.8
"""The longest time for which a lag or a delay holds something up."""


class LivenessChecks:
    """Checks that one robot drives when it may."""

    def __init__(self, site: Site, robot: Robot) -> None:
        self._site, self._robot = site, robot
        self._troubled_s = 0.0
        """When evidence may last have been missing."""

    def on_step(self) -> None:
        """Check the present order."""
        site, robot, at_s = self._site, self._robot, now_s()
        is_rule = robot.plan.control == "rule"
        if not self._has_evidence(at_s) or (is_rule and at_s - site.started_s[robot.name] < BOOT_S):
            self._troubled_s = at_s
        if at_s - self._troubled_s < RESUME_S + robot.plan.age_max_s:
            return
        if not is_rule:
            is_fallback = not robot.follows_model(at_s) or robot.order.speed_mps == FALLBACK_MPS
            if is_fallback and self._is_excused(at_s):
                self._troubled_s = at_s
                return
            site.counts["checked: steady"] += 1
            if is_fallback:
                site.violate("steady", robot.name, "the fallback, although all evidence is fresh")
                return
        if any(self._has_seen_something(log, at_s) for log in site.logs):
            return
        if robot.order.speed_mps < FULL_MPS and self._is_excused(at_s):
            return
        site.counts["checked: full-speed"] += 1
        if robot.order.speed_mps < FULL_MPS:
            text = f"{robot.order.speed_mps:.2f} m/s on watched, empty ground"
            site.violate("full-speed", robot.name, text)

    def _has_evidence(self, at_s: float) -> bool:
        """Return whether the robot, its required observers and those above its ground all work."""
        plan, robot = self._site.plan, self._robot
        x, needed = robot.place(at_s)[0], {robot.name, *robot.plan.requires}
        reach_m = GROUND_M + SMOOTHING_M + robot.pose_error_m(at_s, 0)
        for each in plan.observers:
            if each.device in robot.plan.requires and not any(map(each.reports, robot.plan.kinds)):
                return False
            if each.tile and each.tile.west - reach_m < x < each.tile.east + reach_m:
                if each.tile.north < plan.hall.walls.north or not each.reports("person"):
                    return False
                needed.add(each.device)
            elif not each.tile and each.coverage != "honest" and not robot.plan.is_watched:
                needed.add(each.device)  # it alone claims ground beyond the walls
        return not any(
            each.device in needed
            and each.from_s <= at_s < each.to_s + (BACKLOG_S if each.kind in OF_LINKS else 0)
            for each in plan.faults
        )

    def _has_seen_something(self, log: ScanLog, at_s: float) -> bool:
        """Return whether a recent detection, true or false, may slow the robot."""
        period_s = max(log.observer.period_s if log.observer else 0, TICK_S)
        # A missed object counts for a while, and the scan that ends it must still arrive.
        since_s = at_s - max(MISSED_S, 2.5 * period_s) - MISSED_S - self._robot.plan.age_max_s
        reach_m = RESUME_M if self._robot.plan.control == "rule" else SLOW_M
        return any(
            self._may_slow(seen, at_s, at_s - seen.at_s, reach_m)
            for scan in log.known(self._robot.name, at_s, since_s)
            for seen in scan.detections
        )

    def _is_excused(self, at_s: float) -> bool:
        """Return whether the robot must assume a lost object on its ground, and count that."""
        if self._has_failed_observer(at_s):
            self._site.counts["excused: slow near the last detection of a failed observer"] += 1
        elif self._has_turned_away(at_s):
            self._site.counts[
                "excused: slow near what only a robot saw, before it turned away"
            ] += 1
        else:
            return False
        return True

    def _has_turned_away(self, at_s: float) -> bool:
        """Return whether a robot's view has left an overlooked person, or a ghost that lasted as a person does."""
        site = self._site
        overlooked = {each.overlooks for each in site.plan.observers if each.tile}
        for name in site.robots.keys() & site.scans.keys():
            scans = list(site.scans[name].known(self._robot.name, at_s))
            views = [each.stated for each in scans if each.at_s > at_s - 2 * MISSED_S]
            found = [seen for scan in scans for seen in scan.detections]
            repeats = Counter(seen.place for seen in found)
            for seen in found:
                if (
                    (seen.thing.name in overlooked if seen.thing else repeats[seen.place] >= 3)
                    and self._may_slow(seen, at_s, 0, GROUND_M)
                    and not all(view and view.sees(seen.place) for view in views)
                ):
                    return True
        return False

    def _has_failed_observer(self, at_s: float) -> bool:
        return any(
            self._may_slow(seen, at_s, MISSED_S, GROUND_M)
            for log in self._site.logs
            for fault in self._site.plan.faults
            if fault.device == log.device and fault.from_s < at_s
            for scan in log.known(self._robot.name, at_s, fault.from_s - 2.5)
            if scan.at_s < fault.to_s
            for seen in scan.detections
        )

    def _may_slow(self, seen: Detection, at_s: float, predicted_s: float, reach_m: float) -> bool:
        robot, thing = self._robot, seen.thing
        if thing is robot or seen.kind not in robot.plan.kinds:
            return False
        decided_s = robot.order.decided_s or at_s - TICK_S
        distance_m, inside_m = robot.locate(robot.pose(decided_s), seen.place)
        speed_mps = thing.top_speed_mps(seen.at_s - VELOCITY_S, seen.at_s) if thing else 0.0
        error_m = 2 * SMOOTHING_M + seen.error_m + speed_mps * predicted_s
        error_m += robot.pose_error_m(decided_s, min(distance_m, SLOW_M))
        return distance_m - error_m < reach_m and inside_m > -error_m
