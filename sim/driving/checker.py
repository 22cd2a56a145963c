"""The checker of one robot. It asks four questions, and knows no excuse.

- `too-fast`: Did the robot get more than its curve allows for somebody who was being detected?
- `contact`: Did it touch, above its fallback, another robot, or anything whose place it was told in time to brake?
- `standstill`: Did it stand for long, although its way was free and in view?
- `crawl`: Did it get no more than its fallback for long, although its way was free and in view?

"Told" means that a message has reached the robot's device. All tolerances are the constants below, the size of a
body, the sensor's noise, and `age_max_ms` of the robot's file.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.driving.facts import ROBOT
from sim.driving.geometry import absolute, is_hidden, relative

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sim.driving.facts import Scan, Thing
    from sim.driving.geometry import Point, Pose
    from sim.driving.speed_limit import SpeedLimit

__all__ = ["QUESTIONS", "STANDING_MPS", "DrivingChecker", "Finding"]

QUESTIONS: Final = "too-fast", "contact", "standstill", "crawl"

REACTION_S: Final = 0.3
"""The time from a message's arrival until the command must reflect it. An alert person needs about as long. It includes
the 0.1 s between two looks of the checker."""
SIGMAS: Final = 3
"""Gaussian noise moves a place by more than so many standard deviations only three times in a thousand."""
ROUNDING_MPS: Final = 0.005
"""A command may be rounded to centimetres a second."""
STANDING_MPS: Final = 0.05
"""A robot that is slower makes no useful progress: three metres in a minute."""
PATIENCE_S: Final = 30.0
"""After a needless standstill or crawl of this length, somebody would walk over to see what is wrong."""
WAY_M: Final = (0.5, 1.0, 1.5)
"""The points straight ahead that stand for the robot's way: what it would drive in its first second at full speed."""


class Finding(NamedTuple):
    """One episode in which the answer to a question was yes."""

    at_s: float
    question: str
    text: str


class _Report(NamedTuple):
    """A detection of a true thing that has reached the device."""

    arrived_s: float
    scan: Scan
    place: Point

    def tolerance_m(self, thing: Thing) -> float:
        """Return how far off a device may take the thing to be: anywhere on its body, or within the noise."""
        return max(thing.radius_m, SIGMAS * self.scan.noise_m)


class DrivingChecker:
    """Follows one robot through a run. Tell it everything in the order of time, and call `look` ten times a second.

    Args:
        limit: What the robot's file allows.
        radius_m: The radius of the robot's body.
        braking_mps2: How hard the robot can brake.

    Attributes:
        findings: What went wrong.
        counts: For each question, how often it was `asked` in earnest, because something demanded a slower or a moving
            robot. Also all `contacts` above the fallback, foreseeable or not, and the `crawling_ms` at the fallback or
            less on a way that was free and in view.
    """

    def __init__(self, limit: SpeedLimit, radius_m: float, braking_mps2: float) -> None:
        self._limit, self._radius_m = limit, radius_m
        self._braking_s = REACTION_S + (limit.top_mps - limit.fallback_mps) / braking_mps2
        self.findings: list[Finding] = []
        self.counts: Counter[str] = Counter()
        self._command_mps = 0.0
        self._highest_mps = 0.0
        """The highest command since the last look, so that no brief one escapes."""
        self._poses: deque[tuple[float, Pose]] = deque()
        """The true poses since the last one that the device had time to react to."""
        self._poses_told: deque[tuple[float, float]] = deque()
        """When that pose and each later one arrived, and when it was measured."""
        self._scans: dict[str, Scan] = {}
        """By sensor: its newest scan."""
        self._reports: defaultdict[str, dict[str, deque[_Report]]] = defaultdict(dict)
        """By thing and sensor: the last detection that the device had time to react to, and the later ones."""
        self._told: dict[str, _Report] = {}
        """By thing: the first report of the place at which it has stayed since."""
        self._too_fast_s: dict[str, float] = {}
        """By thing: when the robot was last too fast for it."""
        self._touching: set[str] = set()
        self._hit: set[str] = set()
        """Those of `_touching` whose contact has been counted."""
        self._looked_s = 0.0
        self._needless_s = {"standstill": 0.0, "crawl": 0.0}

    def hear_scan(self, at_s: float, scan: Scan) -> None:
        """Note a scan that has reached the robot's device."""
        self._scans[scan.sensor] = scan
        for name, kind, place in scan.detections:
            if name and kind in self._limit.kinds:
                report = _Report(at_s, scan, place)
                self._told.setdefault(name, report)
                reports = self._reports[name].setdefault(scan.sensor, deque())
                self._forget_old(reports, at_s)
                reports.append(report)

    def hear_pose(self, at_s: float, measured_s: float) -> None:
        """Note that the robot's true pose has reached its device. A wrong pose tells it nothing."""
        self._poses_told.append((at_s, measured_s))

    def hear_command(self, speed_mps: float) -> None:
        """Note a command that has reached the drive."""
        self._command_mps, self._highest_mps = speed_mps, max(self._highest_mps, speed_mps)

    def look(self, at_s: float, pose: Pose, speed_mps: float, things: Sequence[Thing]) -> None:
        """Ask the four questions, given the truth about the robot and everybody else."""
        self._note_pose(at_s, pose)
        for thing in things:
            self._ask_too_fast(at_s, pose, thing)
            self._ask_contact(at_s, pose, speed_mps, thing)
        self._ask_progress(at_s, pose, things)
        self._looked_s, self._highest_mps = at_s, self._command_mps

    def _note_pose(self, at_s: float, pose: Pose) -> None:
        poses, told = self._poses, self._poses_told
        poses.append((at_s, pose))
        while len(told) > 1 and told[1][0] <= at_s - REACTION_S:
            told.popleft()
        while told and len(poses) > 1 and poses[1][0] <= told[0][1]:
            poses.popleft()

    def _forget_old(self, reports: deque[_Report], at_s: float) -> None:
        if reports and reports[-1].scan.at_s < at_s - self._limit.age_max_s:
            reports.clear()
        while len(reports) > 1 and reports[1].arrived_s <= at_s - REACTION_S:
            reports.popleft()

    def _ask_too_fast(self, at_s: float, pose: Pose, thing: Thing) -> None:
        """Somebody is being detected while a detection is younger than `age_max_ms`.

        The device may go by the truth or by any report since the last that it had time to react to, and likewise by any
        of the robot's poses. So the robot is too fast only if all of these say so.
        """
        limit = self._limit
        if limit.for_place(pose, thing.kind, thing.place) == limit.top_mps:
            return
        for reports in self._reports[thing.name].values():
            self._forget_old(reports, at_s)
            if not reports or reports[0].arrived_s > at_s - REACTION_S:
                continue
            self.counts["asked: too-fast"] += 1
            allowed_mps, newest = 0.0, reports[-1]
            for speed_mps in (
                limit.for_place(then, thing.kind, place, newest.tolerance_m(thing))
                for _, then in self._poses
                for place in (*(each.place for each in reports), thing.place)
            ):
                allowed_mps = max(allowed_mps, speed_mps)
                if self._highest_mps <= allowed_mps + ROUNDING_MPS:
                    break
            else:
                if at_s - self._too_fast_s.get(thing.name, -math.inf) > limit.age_max_s:
                    text = f"{self._highest_mps:.2f} m/s instead of {allowed_mps:.2f} at most"
                    self._find(at_s, "too-fast", f"{text}: {_describe(pose, thing, newest)}")
                self._too_fast_s[thing.name] = at_s

    def _ask_contact(self, at_s: float, pose: Pose, speed_mps: float, thing: Thing) -> None:
        """A thing's place has been told if it has not left the place of a detection, however long ago that was."""
        told = self._told.get(thing.name)
        if told and math.dist(told.place, thing.place) > told.tolerance_m(thing):
            del self._told[thing.name]
            told = None
        gap_m = math.dist(pose[:2], thing.place) - self._radius_m - thing.radius_m
        if told and gap_m < self._radius_m:
            self.counts["asked: contact"] += 1
        if gap_m > 0:
            self._touching.discard(thing.name)
            self._hit.discard(thing.name)
            return
        is_new, is_ahead = thing.name not in self._touching, relative(pose, thing.place)[0] > 0
        self._touching.add(thing.name)
        # People walk into robots. Between robots, only driving away from an earlier touch is no collision.
        is_robot = thing.kind == ROBOT
        collides = (is_new or is_ahead) if is_robot else (is_new and is_ahead)
        is_fast = speed_mps > self._limit.fallback_mps + ROUNDING_MPS
        if collides and is_fast and thing.name not in self._hit:
            self._hit.add(thing.name)
            self.counts["contacts"] += 1
            if is_robot or (told and at_s - told.arrived_s >= self._braking_s):
                text = f"at {speed_mps:.2f} m/s: {_describe(pose, thing, told)}"
                self._find(at_s, "contact", text)

    def _ask_progress(self, at_s: float, pose: Pose, things: Sequence[Thing]) -> None:
        """Only the parts of a standstill or a crawl count in which the way was free and in view."""
        limit, needless_s, passed_s = self._limit, self._needless_s, at_s - self._looked_s
        if self._command_mps < STANDING_MPS:
            question, kinds = "standstill", frozenset[str]()
            due_mps = max(limit.fallback_mps, STANDING_MPS)
        else:
            question, kinds = "crawl", limit.watched_kinds
            due_mps, needless_s["standstill"] = limit.fallback_mps + STANDING_MPS, 0.0
        if self._command_mps > limit.fallback_mps + ROUNDING_MPS:
            needless_s["crawl"] = 0.0
        elif self._may_drive(at_s, pose, things, due_mps, kinds):
            self.counts["crawling_ms"] += round(passed_s * 1_000)
            self.counts[f"asked: {question}"] += 1
            needless_s[question] += passed_s
            if needless_s[question] >= PATIENCE_S:
                needless_s[question] = 0.0
                text = f"{PATIENCE_S:g} s on a free way, at ({pose[0]:.2f}, {pose[1]:.2f})"
                self._find(at_s, question, text)

    def _may_drive(
        self,
        at_s: float,
        pose: Pose,
        things: Sequence[Thing],
        speed_mps: float,
        kinds: frozenset[str],
    ) -> bool:
        """Return whether truth and detections allow a speed, and fresh scans for some kinds show way and zone."""
        limit, since_s = self._limit, at_s - self._limit.age_max_s
        if not self._poses_told or self._poses_told[-1][1] < since_s:
            return False
        scans = [each for each in self._scans.values() if each.at_s >= since_s]
        places = [(each.kind, each.place, each.radius_m) for each in things]
        places += [(each.kind, each.place, 0.0) for scan in scans for each in scan.detections]
        if any(
            limit.for_place(pose, kind, place, -radius_m) < speed_mps
            for kind, place, radius_m in places
        ):
            return False
        way = [absolute(pose, ahead_m, 0) for ahead_m in WAY_M]
        needed = [each for each in way if not is_hidden(pose[:2], each, limit.shelves)]
        needed += limit.zone.corners if limit.zone else ()
        views = [each.sees for each in scans if each.sees and kinds.issubset(each.kinds or kinds)]
        return all(any(sees(each) for sees in views) for each in needed)

    def _find(self, at_s: float, question: str, text: str) -> None:
        self.findings.append(Finding(at_s, question, text))


def _describe(pose: Pose, thing: Thing, report: _Report | None) -> str:
    ahead_m, left_m = relative(pose, thing.place)
    truth = f"{thing.name} is {ahead_m:.2f} m ahead and {left_m:.2f} m to the left"
    if report is None:
        return truth
    (x, y), scan = report.place, report.scan
    return (
        f"{truth}; {scan.sensor} detected it at ({x:.2f}, {y:.2f}) at {scan.at_s:.2f} s, "
        f"which arrived at {report.arrived_s:.2f} s"
    )
