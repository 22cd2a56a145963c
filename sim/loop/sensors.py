"""Cameras and scanning programs: they measure the truth, feed a device, and tell the checkers their detections."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan, Observation
from sim.driving.facts import Detection, Scan
from sim.driving.geometry import absolute, relative
from sim.loop.clock import call_at, now_s
from sim.loop.settings import sensor_name
from sim.loop.sight import Sight
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from sim.driving.facts import Thing
    from sim.driving.geometry import Point, Pose
    from sim.loop.device import LoopDevice
    from sim.loop.odometry import Odometry
    from sim.loop.plan import ObserverPlan
    from sim.loop.site import Site

__all__ = ["Sensor"]

GHOSTS_PER_SCAN: Final = 0.05
"""An estimate for a small detector. A ghost lasts for one to three scans."""
RUNS_PER_S: Final = 1.2 / 60
RUNS_S: Final = 1.1, 1.2, 1.4, 1.6, 2, 2, 3, 5, 7
"""In PETS 2009, MobileNet-SSD misses a person for over a second 1.2 times a minute, and for 7 s at most."""


class Sensor:
    """The camera or the scanning program of one device."""

    def __init__(self, site: Site, plan: ObserverPlan, odometry: Odometry | None) -> None:
        self._site, self._plan, self._name = site, plan, sensor_name(plan)
        self._odometry = odometry
        self._random = stream(site.plan.seed, f"sensor {plan.device}")
        self._ghost: list[Point] = []
        """The place of the present ghost, once for each scan that it still lasts."""
        self._missed_s: dict[str, float] = {}
        """By thing: the end of its last run of misses."""
        self._handed_s = -math.inf
        """The time of the newest scan that the device has got."""
        call_at(self._random.uniform(0.01, plan.period_s), site.timed, self._capture)

    def _capture(self) -> None:
        site, plan, at_s = self._site, self._plan, now_s()
        call_at(at_s + plan.period_s * self._random.uniform(0.97, 1.03), site.timed, self._capture)
        device, fault = site.devices.get(plan.device), site.plan.fault
        # A stuttering observer is always a little too late for a robot.
        is_pausing = at_s - self._handed_s < site.robots["r1"].limit.age_max_s + 0.1
        if (
            device is None
            or fault("hang", plan.device, at_s)
            or (is_pausing and fault("stutter", plan.device, at_s))
        ):
            return
        things = [each for each in site.things(at_s) if each.name != plan.device]
        sees: Callable[[Point], bool]
        if plan.tile:
            pose, sees = None, plan.tile.contains
            things = [each for each in things if sees(each.place)]
        else:
            pose = site.robots[plan.device].vehicle.pose_at(at_s)
            sight = Sight(self._mounted(pose), plan.range_m, plan.view_deg, site.plan.hall.shelves)
            sees, things = sight.sees, sight.visible(things)
        found = [*self._detect(things, at_s), *self._ghosts(sees)]
        is_refused = fault("refused", plan.device, at_s)
        is_whole = not (is_refused or fault("partial", plan.device, at_s))
        scan = Scan(plan.device, at_s, [] if is_refused else found, plan.noise_m, sees, plan.kinds)
        lag = fault("lag", plan.device, at_s)
        due_s = at_s + plan.latency_s + (0.3 + 1.5 * lag.severity if lag else 0)
        call_at(due_s, site.timed, self._hand_over, device, scan, pose, is_whole)

    def _detect(self, things: list[Thing], at_s: float) -> Iterator[Detection]:
        plan, random = self._plan, self._random
        has_runs = "misses" in self._site.plan.fault_kinds
        for name, kind, (x, y), _ in things:
            if kind not in plan.kinds or name == plan.overlooks:
                continue
            if at_s >= self._missed_s.get(name, 0) and random.random() >= plan.miss_share:
                place = random.gauss(x, plan.noise_m), random.gauss(y, plan.noise_m)
                yield Detection(name, kind, place)
                if has_runs and random.random() < RUNS_PER_S * plan.period_s:
                    self._missed_s[name] = at_s + random.choice(RUNS_S)

    def _ghosts(self, sees: Callable[[Point], bool]) -> Iterator[Detection]:
        plan, random = self._site.plan, self._random
        if "ghosts" in plan.fault_kinds and random.random() < GHOSTS_PER_SCAN:
            walls = plan.hall.walls
            place = random.uniform(0, walls.east), random.uniform(0, walls.north)
            self._ghost = [place] * random.choice((1, 1, 2, 3))
        if self._ghost and sees(place := self._ghost.pop()):
            yield Detection("", "person", place)

    def _hand_over(self, device: LoopDevice, scan: Scan, pose: Pose | None, is_whole: bool) -> None:  # noqa: FBT001 - a timer passes no keywords
        """Give a scan to the device, unless a newer one has overtaken it."""
        site, plan = self._site, self._plan
        if not device.node.is_running or scan.at_s < self._handed_s:
            return
        self._handed_s = scan.at_s
        if plan.is_camera:
            device.camera.queue.put_nowait(self._frame(scan, is_whole=is_whole))
        else:
            message = self._message(scan, pose, is_whole=is_whole)
            device.node.publish_nowait(f"local/flockmq/scan/{self._name}", message)
        if plan.word != "person" and not plan.is_renamed:
            found = [each._replace(kind=self._word(each.kind)) for each in scan.detections]
            scan = scan._replace(detections=found, sees=None)
        elif not is_whole:
            scan = scan._replace(sees=None)
        if pose:
            site.robots[plan.device].tell(now_s(), scan)
            scan = self._for_others(scan)
        site.follow_report(device, self._name, scan)

    def _for_others(self, scan: Scan) -> Scan:
        """Return what other robots can learn from a scanner's scan: nothing, unless its device knew where it was."""
        assert self._odometry is not None
        if self._odometry.has_worked(scan.at_s):
            return scan
        return scan._replace(detections=[], sees=None)

    def _frame(self, scan: Scan, *, is_whole: bool) -> Observation:
        """Return a scan as a camera gives it. One that is not whole has a detection far off the floor."""
        plan = self._plan
        assert plan.tile is not None
        variance = max(plan.noise_m, 0.05) ** 2
        found = [(each.kind, each.place) for each in scan.detections]
        found += [] if is_whole else [("person", (1e7, 0.0))]
        floor = FloorScan(
            covers=tuple(plan.tile.corners),
            kinds=tuple(map(self._word, plan.kinds)),
            detections=tuple(
                FloorDetection(self._word(kind), *place, (variance, 0.0, variance))
                for kind, place in found
            ),
        )
        captured_ns = time.monotonic_ns() - round((now_s() - scan.at_s) * 1e9)
        return Observation(captured_ns, None, (), floor=floor)

    def _message(self, scan: Scan, pose: Pose | None, *, is_whole: bool) -> bytes:
        """Return a scan as a program publishes it. One that is not whole has an entry without a position."""
        plan = self._plan
        objects: list[dict[str, Any]] = [] if is_whole else [{"kind": "person"}]
        for index, each in enumerate(sorted(scan.detections, key=lambda each: each.place)):
            x, y = relative(self._mounted(pose), each.place) if pose else each.place
            objects.append(entry := {"kind": self._word(each.kind), "x": x, "y": y})
            if plan.ids == "index":
                entry["id"] = index
            elif plan.ids == "true" and each.name:
                entry["id"] = each.name
        message: dict[str, Any] = {"objects": objects, "age_ms": (now_s() - scan.at_s) * 1_000}
        if plan.tile:
            message["covers"] = plan.tile.corners
        elif pose and self._odometry:
            message["frame"] = "self"
            if self._odometry.period_s > 0.1:  # the manual then asks for the pose in each scan
                stated = self._odometry.stated(pose, scan.at_s)
                message["pose"] = stated and self._mounted(stated)
        return orjson.dumps(message)

    def _mounted(self, robot: Pose) -> Pose:
        return *absolute(robot, self._plan.ahead_m, 0), robot[2]

    def _word(self, kind: str) -> str:
        return self._plan.word if kind == "person" else kind
