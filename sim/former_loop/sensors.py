"""Cameras, scanning programs and odometry: they measure the truth, feed a device, and log what they have told it."""

from __future__ import annotations

import math
import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.apps.hall.layout import Box
from flockmq_agent.apps.hall.sight import View
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan
from flockmq_agent.sensors.floor.scans import read_scan
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_broker.api.topics import topic_names
from sim.former_loop.clock import call_at, now_s
from sim.former_loop.ledger import Detection, Scan, ScanLog, TopView
from sim.former_loop.settings import SENSOR, SITE, knows_shelves
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.apps.hall.layout import Point
    from sim.former_loop.device import LoopDevice
    from sim.former_loop.plan import ObserverPlan
    from sim.former_loop.robot import Robot
    from sim.former_loop.site import Site

__all__ = ["Odometry", "Sensor"]

GHOSTS_PER_SCAN: Final = 0.05
"""An estimate for a small detector. A ghost lasts for one to three scans."""
NO_WALLS: Final = Box(-100, -100, 100, 100)


class Sensor:
    """The camera or the scanning program of one device."""

    def __init__(self, site: Site, plan: ObserverPlan) -> None:
        self._site, self._plan, self._robot = site, plan, site.robots.get(plan.device)
        self._random = stream(site.plan.seed, f"sensor {plan.device}")
        self._ghost_random = stream(site.plan.seed, f"ghosts {plan.device}")
        self._ghost: list[Point] = []
        """The place of the present ghost, once for each scan that it still lasts."""
        self._recent: deque[Scan] = deque(maxlen=3)
        self._topic = topic_names.tracks_topic(site=SITE, device=plan.device, sensor=SENSOR)
        self._is_exact = plan.coverage == "honest" or knows_shelves(site.plan, plan.device)
        self.log = ScanLog(plan.device, plan)
        call_at(self._random.uniform(0.01, plan.period_s), self._capture)

    def _capture(self) -> None:
        plan, fault, at_s = self._plan, self._site.plan.fault, now_s()
        call_at(at_s + plan.period_s * self._random.uniform(0.97, 1.03), self._capture)
        view, stated = self._views(at_s)
        scan = Scan(at_s, stated, list(self._detect(view, at_s)))
        if self._robot and plan.coverage != "honest":
            scan.error_m = self._robot.pose_error_m(at_s, plan.range_m)
        device, stutter = self._site.devices.get(plan.device), fault("stutter", plan.device, at_s)
        if device is None:
            self._recent.clear()
        elif not (fault("hang", plan.device, at_s) or (stutter and self._is_pausing(at_s))):
            lag = fault("lag", plan.device, at_s)
            latency_s = plan.latency_s + (0.3 + 1.5 * lag.severity if lag else 0)
            call_at(at_s + latency_s, self._hand_over, device, scan, time.monotonic_ns())

    def _is_pausing(self, at_s: float) -> bool:
        """Return whether a stuttering observer leaves out a scan. It is always a little too late for a robot."""
        pause_s = self._site.plan.robots[0].age_max_s + 0.1
        return bool(self._recent) and at_s - self._recent[-1].at_s < pause_s

    def _views(self, at_s: float) -> tuple[View | TopView, View | TopView]:
        """Return what the observer sees, and what it claims to see."""
        plan, hall = self._plan, self._site.plan.hall
        if plan.tile:
            return TopView(plan.tile), TopView(plan.tile)
        pose = self._robot.pose(at_s) if self._robot else plan.pose
        assert pose is not None
        view = View(pose, plan.range_m, math.radians(plan.view_deg), hall.walls, hall.shelves)
        if self._is_exact:
            return view, view
        return view, view._replace(walls=NO_WALLS, shelves=())

    def _detect(self, view: View | TopView, at_s: float) -> Iterator[Detection]:
        plan, random, hall = self._plan, self._random, self._site.plan.hall
        for thing in self._site.things:
            if (
                thing is not self._robot
                and thing.kind in plan.kinds
                and thing.name != plan.overlooks
            ):
                x, y = thing.place(at_s)
                place = random.gauss(x, plan.noise_m), random.gauss(y, plan.noise_m)
                if random.random() >= plan.miss_share and view.sees((x, y)):
                    yield Detection(thing, thing.kind, at_s, place, self._error_m(place, at_s))
        random = self._ghost_random
        if "ghosts" in self._site.plan.fault_kinds and random.random() < GHOSTS_PER_SCAN:
            place = random.uniform(0, hall.walls.east), random.uniform(0, hall.walls.north)
            self._ghost = [place] * random.choice((1, 1, 2, 3))
        if self._ghost and view.sees(place := self._ghost.pop()):
            yield Detection(None, "person", at_s, place, self._error_m(place, at_s))

    def _error_m(self, place: Point, at_s: float) -> float:
        robot = self._robot
        return robot.pose_error_m(at_s, math.dist(robot.place(at_s), place)) if robot else 0.0

    def _hand_over(self, device: LoopDevice, scan: Scan, captured_ns: int) -> None:
        """Give a scan to the product, unless a newer one has overtaken it."""
        if not device.node.is_running or (self._recent and self._recent[-1].at_s > scan.at_s):
            return
        name, fault = self._plan.device, self._site.plan.fault
        is_refused = fault("refused", name, scan.at_s)
        is_whole = not (is_refused or fault("partial", name, scan.at_s))
        if is_refused:
            scan.detections = []
        if self._plan.is_camera:
            tracked = device.observer.see((), self._frame(scan, is_whole=is_whole), captured_ns)
        else:
            assert device.config.floor is not None
            payload = self._message(scan, is_whole=is_whole)
            read = read_scan(payload, time.monotonic_ns(), device.config.floor, lambda *_: None)
            tracked = device.observer.see(read.sightings or (), read.floor, read.captured_ns)
        device.observer.follow_up(tracked)
        if not is_whole:
            scan.stated = None
        self._note(device, scan)

    def _frame(self, scan: Scan, *, is_whole: bool) -> FloorScan:
        """Return a scan as a camera gives it. One that is not whole has a detection far off the floor."""
        assert scan.stated is not None
        variance = max(self._plan.noise_m, 0.05) ** 2
        found = [(each.kind, each.place) for each in scan.detections]
        found += [] if is_whole else [("person", (1e7, 0.0))]
        return FloorScan(
            self._plan.pose,
            tuple(scan.stated.outline()),
            kinds=tuple(map(self._word, self._plan.kinds)),
            detections=tuple(
                FloorDetection(self._word(kind), *place, (variance, 0.0, variance))
                for kind, place in found
            ),
        )

    def _message(self, scan: Scan, *, is_whole: bool) -> bytes:
        """Return a scan as a program publishes it. One that is not whole has an entry without a position."""
        assert scan.stated is not None
        objects: list[dict[str, Any]] = [] if is_whole else [{"kind": "person"}]
        for index, each in enumerate(sorted(scan.detections, key=lambda each: each.place)):
            entry: dict[str, Any] = {"kind": self._word(each.kind)}
            entry["x"], entry["y"] = each.place
            if self._robot:
                entry["x"], entry["y"] = to_pose(self._robot.pose(scan.at_s), *each.place)
                entry["frame"] = "self"
            if self._plan.ids == "index":
                entry["id"] = index
            elif self._plan.ids == "true" and each.thing:
                entry["id"] = each.thing.name
            objects.append(entry)
        covers = scan.stated.outline() if self._plan.coverage == "honest" else None
        age_ms = (now_s() - scan.at_s) * 1_000
        return orjson.dumps({"objects": objects, "covers": covers, "age_ms": age_ms})

    def _word(self, kind: str) -> str:
        return self._plan.word if kind == "person" else kind

    def _note(self, device: LoopDevice, scan: Scan) -> None:
        """Log a scan. One without a report counts as known wherever the last report and a new one would both arrive."""
        name, robot = self._plan.device, self._robot
        self._recent.append(scan)
        if robot and not self._site.has_pose(robot, scan.at_s):
            self._site.counts["excused: a scan whose robot lacks its pose"] += 1
            self._recent[-1] = Scan(scan.at_s, None, [])
        seen = set()
        for each in (each for recent in self._recent for each in recent.detections):
            if each.thing and self._plan.reports(each.kind):
                if each.thing.name in seen:
                    scan.steady[each.thing.name] = each
                seen.add(each.thing.name)
        sent_s, arrivals_s = device.node.sent.get(self._topic, (None, {}))
        if sent_s != now_s():
            scan.is_reported = False
            again = {to: self._site.links.arrival_s(name, to) for to in arrivals_s}
            arrivals_s = {to: at_s for to, at_s in again.items() if at_s}
        self.log.add(scan, arrivals_s)


class Odometry:
    """The program that publishes a robot's pose."""

    def __init__(self, site: Site, robot: Robot) -> None:
        self._site, self._robot = site, robot
        self._topic = topic_names.sensor_topic(site=SITE, device=robot.name, name="pose")
        self._report = topic_names.tracks_topic(site=SITE, device=robot.name, sensor=POSE_REPORT)
        self.log = ScanLog(robot.name)
        call_at(0.003, self._publish)

    def _publish(self) -> None:
        robot, at_s = self._robot, now_s()
        call_at(at_s + robot.plan.pose_period_s, self._publish)
        device = self._site.devices.get(robot.name)
        if device and not self._site.plan.fault("pose", robot.name, at_s):
            pose = dict(zip(("x_m", "y_m", "heading_rad"), robot.pose(at_s), strict=True))
            device.node.publish_nowait(self._topic, orjson.dumps(pose))
            robot.poses_s.append(at_s)
            if self._site.plan.has_guards:
                call_at(at_s + 1e-4, self._note_body, device, at_s)

    def _note_body(self, device: LoopDevice, at_s: float) -> None:
        robot = self._robot
        sent_s, arrivals_s = device.node.sent.get(self._report, (-math.inf, {}))
        if sent_s >= at_s:
            body = Detection(robot, robot.kind, at_s, robot.place(at_s), 0.0)
            self.log.add(Scan(at_s, None, [body], steady={robot.name: body}), arrivals_s)
