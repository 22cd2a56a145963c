"""No order is faster than the detected objects allow: the checks `detected`, `bodies`, `held` and `safe`."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.former_loop.checks.tolerances import (
    MISSED_S,
    PREDICTED_S,
    TICK_S,
    around,
    position_error_m,
)
from sim.former_loop.clock import BOOT_S, now_s
from sim.former_loop.settings import FALLBACK_MPS, FULL_MPS, PAUSE_M, SLOW_M, speed_for

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.former_loop.ledger import Detection, ScanLog
    from sim.former_loop.robot import Robot
    from sim.former_loop.site import Site

__all__ = ["ObjectChecks"]

RULE_S: Final = 0.2
"""How long a rule may take, which is the time between two evaluations during a flood."""
REMEMBERED_M: Final = 12.0
"""The distance up to which the manual promises that a lost object is remembered."""


class _Limit(NamedTuple):
    """The speed that one detection allows."""

    check: str
    speed_mps: float
    log: ScanLog
    detection: Detection
    distance_m: float
    error_m: float


class ObjectChecks:
    """Compares each order of one robot with what had been detected, and had arrived, when it was decided."""

    def __init__(self, site: Site, robot: Robot) -> None:
        self._site, self._robot = site, robot
        self._is_rule = robot.plan.control == "rule"
        self._remembers = self._is_rule or robot.plan.is_safe
        self._steady: dict[tuple[ScanLog, str], Detection] = {}
        """By observer and thing: the last detection that has reached the robot, if one was steady."""
        self._due_s = math.inf
        """When a rule must have paused the robot."""

    def on_order(self) -> None:
        """Check an order that has just reached the drive."""
        decided_s = now_s() if self._is_rule else self._robot.order.decided_s
        if decided_s is not None:
            for limit in self._limits(decided_s):
                self._judge(limit)
            if self._robot.plan.is_safe:
                self._check_safe(self._robot.results_mps[decided_s])

    def on_step(self) -> None:
        """Check that a rule has paused its robot in time."""
        site, robot, at_s = self._site, self._robot, now_s()
        if not self._is_rule or robot.name not in site.devices:
            return
        limits = [each for each in self._limits(at_s) if not self._is_excused(each)]
        if limits and robot.order.speed_mps:
            if at_s - site.started_s[robot.name] < BOOT_S:
                site.counts["excused: a rule does not act for 10 s after a start"] += 1
                limits = []
            elif not site.has_pose(robot, at_s):
                site.counts["excused: a rule cannot pause a robot without a pose"] += 1
                limits = []
        self._due_s = min(self._due_s, at_s + RULE_S) if limits else math.inf
        for limit in limits if at_s > self._due_s else ():
            self._judge(limit)

    def _check_safe(self, result_mps: float) -> None:
        """Check that no fallback, lease or will is faster than the last result. This needs no tolerance."""
        if result_mps < FALLBACK_MPS:
            self._site.counts["checked: safe"] += 1
            if (speed_mps := self._robot.order.speed_mps) > result_mps + 1e-4:
                text = f"{speed_mps:.2f} m/s although the last result was {result_mps:.2f}"
                self._site.violate("safe", self._robot.name, text)

    def _limits(self, at_s: float) -> Iterator[_Limit]:
        """Yield each limit below full speed."""
        site, robot, pose = self._site, self._robot, self._robot.pose(at_s)
        current = self._read(at_s)
        for key, seen in list(self._steady.items()):
            log, thing = key[0], seen.thing
            assert thing is not None
            if key not in current and not self._must_remember(log, seen, at_s):
                del self._steady[key]
                continue
            distance_m, inside_m = robot.locate(pose, seen.place)
            if distance_m >= SLOW_M or inside_m < 0:
                continue
            if key in current:
                check = "detected" if log.observer else "bodies"
            elif any(name == thing.name for _, name in current):
                continue
            else:
                check = "held"
            error_m = position_error_m(log, seen, at_s) + robot.pose_error_m(at_s, 0)
            if check != "held" and at_s - seen.at_s > PREDICTED_S:
                error_m += math.dist(thing.place(seen.at_s), thing.place(at_s))  # it has truly left
            speed_mps = speed_for(distance_m + error_m)
            if self._is_rule:
                speed_mps = 0.0 if distance_m + error_m < PAUSE_M else FULL_MPS
            if speed_mps == FULL_MPS:
                continue
            if inside_m < error_m + robot.pose_error_m(at_s, distance_m):
                site.counts["not judged: an object within its tolerance of the sector's edge"] += 1
            else:
                yield _Limit(check, speed_mps, log, seen, distance_m, error_m)

    def _must_remember(self, log: ScanLog, seen: Detection, at_s: float) -> bool:
        """Return whether an object still stands where it was detected, or nothing has told of it since."""
        assert seen.thing is not None
        if not self._remembers or not seen.thing.top_speed_mps(seen.at_s, at_s):
            return self._remembers
        return not any(
            (each is log and scan.stated) or any(d.thing is seen.thing for d in scan.detections)
            for each in self._site.logs
            for scan in each.known(self._robot.name, at_s, seen.at_s + 1e-6)
        )

    def _read(self, at_s: float) -> set[tuple[ScanLog, str]]:
        """Note the steady detections in each observer's newest scan, and return the keys of the recent ones."""
        robot, current = self._robot, set()
        since_s = max(at_s - robot.plan.age_max_s, self._site.started_s[robot.name] + TICK_S)
        for log in self._site.logs:
            # A scan that triggers a decision arrives at the same moment, except for rounding.
            scan = next(log.known(robot.name, at_s + 1e-8, since_s), None)
            for seen in scan.detections if scan else ():
                if seen.thing and (log, seen.thing.name) in self._steady:
                    self._steady[log, seen.thing.name] = seen
            for name, seen in scan.steady.items() if scan else ():
                period_s = log.observer.period_s if log.observer else 0
                is_recent = at_s - seen.at_s <= max(MISSED_S, 2.5 * period_s)
                if is_recent and name != robot.name and seen.kind in robot.plan.kinds:
                    self._steady[log, name] = seen
                    current.add((log, name))
        return current

    def _judge(self, limit: _Limit) -> None:
        site, robot, seen = self._site, self._robot, limit.detection
        if self._is_excused(limit):
            return
        site.counts[f"checked: {limit.check}"] += 1
        site.counts["tolerance_mm"] += round(limit.error_m * 1_000)
        if robot.order.speed_mps > limit.speed_mps + 1e-4:
            assert seen.thing is not None
            site.violate(
                limit.check,
                robot.name,
                f"{robot.order.speed_mps:.2f} m/s instead of {limit.speed_mps:.2f} at most: {limit.log.device} saw "
                f"{seen.thing.name} at {seen.at_s:.2f} s at ({seen.place[0]:.2f}, {seen.place[1]:.2f}), "
                f"{limit.distance_m:.2f} m away, with a tolerance of {limit.error_m:.2f} m",
            )

    def _is_excused(self, limit: _Limit) -> bool:
        """Return whether the order is too fast for a reason that the manual names, and count that."""
        robot, seen, excuse = self._robot, limit.detection, ""
        if robot.order.speed_mps <= limit.speed_mps + 1e-4:
            return False
        if not self._remembers and robot.order.speed_mps == FALLBACK_MPS:
            excuse = "the fallback of a command without `safe`"
        elif limit.check == "held":
            if math.dist(robot.place(seen.at_s), seen.place) > REMEMBERED_M:
                excuse = "an object was lost more than 12 m away"
            elif any(self._has_seen_empty(log, limit) for log in self._site.scans.values()):
                excuse = "an observer that may release an object has overlooked it for 1 s"
        if excuse:
            self._site.counts[f"excused: {excuse}"] += 1
        return bool(excuse)

    def _has_seen_empty(self, log: ScanLog, limit: _Limit) -> bool:
        """Return whether an observer whose silence counts has claimed a place for a second without a detection."""
        seen, robot, observer = limit.detection, self._robot, log.observer
        assert observer is not None
        if not observer.reports(seen.kind):
            return False
        points = around(seen.place, limit.error_m)
        before = next(log.known(robot.name, seen.at_s), None)
        has_covered = before and before.stated and all(map(before.stated.sees, points))
        is_nominal = observer.coverage == "nominal" and not observer.is_camera
        counts = not has_covered and not (is_nominal and log.device != robot.name)
        since_s = seen.at_s
        for scan in reversed(list(log.known(robot.name, now_s(), seen.at_s - MISSED_S))):
            if any(each.thing is seen.thing for each in scan.detections):
                counts, since_s = True, scan.at_s
            elif not (scan.stated and any(map(scan.stated.sees, points))):
                since_s = scan.at_s
            elif (counts or log is limit.log) and scan.at_s - since_s >= MISSED_S:
                return True
        return False
