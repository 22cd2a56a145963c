"""Makes what the hall's other devices publish, without running them. This module does no I/O.

A stand-in knows the true ids, so it needs no tracker and reads nothing. Its filter, pacers, obstacle events and samples
are flockmq's own. Times and clocks count from the start, so that a tape can be made first and played later.
"""

from __future__ import annotations

import itertools
import random
import time
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from bench.warehouse.hall import COVARIANCE, FRAME, SENSOR_TTL_MS, is_robot, pallet_id, square
from flockmq import Sighting
from flockmq_agent.contract.messages import Heartbeat, Inference, Resources, Status
from flockmq_agent.contract.payloads.floor import (
    Coverage,
    FloorLayout,
    Landmark,
    Track,
    TrackReport,
)
from flockmq_agent.fleet.interest.footprints import Box, slack_m
from flockmq_agent.fleet.interest.news import SAMPLE_MS, ReportNews, sample_interval_ms
from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from flockmq_agent.sensors.floor.report_pacer import ReportPacer
from flockmq_agent.sensors.floor.scan_placer import PlacedScan
from flockmq_agent.sensors.obstacle_events import ObstacleTracker
from flockmq_agent.sensors.tracking.kalman import ConstantVelocityFilter
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.liveness import heartbeat_seconds
from flockmq_broker.mesh.interest.sampler import Sampler
from flockmq_broker.mesh.wire.bundle import QOS_SHIFT, Message, lane_of, message_of
from flockmq_broker.mesh.wire.expiry import Lease, with_lease
from flockmq_broker.topics.contract import place

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.warehouse.hall import Hall, Scan

HOME: Final = "flock/v1/home/"
PROBE: Final = "probe"
"""A further camera. In each scan it sees somebody new, who is nearer to the robot than anybody before."""
PROBE_STEP_M: Final = 0.002
LEASE_MS: Final = 500


class Published(NamedTuple):
    """The messages of one bundle."""

    at_s: float
    origin: str
    lane: int
    is_narrow: bool
    messages: list[Message]


class Topics(NamedTuple):
    """The sampled topics of a device."""

    report: str
    pose_report: str
    pose: str
    result: str
    command: str

    @classmethod
    def of(cls, name: str) -> Topics:
        """Return those of a device."""
        tracks = f"{HOME}tracks/{name}/"
        others = (
            f"{HOME}sensor/{name}/pose",
            f"{HOME}inference/{name}/speed",
            f"robots/{name}/speed",
        )
        return cls(f"{tracks}sensor", tracks + POSE_REPORT, *others)


def probe_m(number: int) -> float:
    """Return the distance of the person in one of the probe's first 500 scans."""
    return round(1.2 - number * PROBE_STEP_M, 3)


def tape(hall: Hall, real: str, seconds: float, *, has_probe: bool = False) -> Iterator[Published]:
    """Yield, in order, all that the devices other than `real` publish."""
    chance, probe = random.Random(1), _StandIn(PROBE, hall)
    others = [(chance.random(), _StandIn(name, hall)) for name in hall.homes if name != real]
    for _, each in others:
        yield from each.start()
    yield from others[0][1].remember_pallets()
    for number in range(round(seconds * hall.scans_per_s)):
        turns = [*others, (0.8 * chance.random(), probe)] if has_probe else others
        for phase, each in sorted(turns, key=lambda turn: turn[0]):
            each.now_ns = round((number + phase) / hall.scans_per_s * 1e9)
            yield from each.see_newcomer(number) if each is probe else each.scan()


class _StandIn:
    def __init__(self, name: str, hall: Hall) -> None:
        self.now_ns = self._clock = 0
        self._name, self._hall, self._topics = name, hall, Topics.of(name)
        self._began_ms, self._random = time.time_ns() // 10**6, random.Random(name)
        self._scans = itertools.count(self._random.randrange(1_000))
        self._filters: dict[str, ConstantVelocityFilter] = {}
        self._pacer, self._poses = ReportPacer(SENSOR_TTL_MS), PoseReporter(name, None)
        self._events = ObstacleTracker(SENSOR_TTL_MS, lambda: 1, lambda: self.now_ns)
        self._sampler, self._news = Sampler(), ReportNews(slack_m(is_robot=is_robot(name)))
        near = (
            each
            for of, each in hall.zones.items()
            if abs(hall.homes[of] - hall.homes.get(name, 0)) < 25
        )
        self._zones = [(Box.around(each), each) for each in near]
        self._open: dict[tuple[int, bool], list[Message]] = {}

    def start(self) -> list[Published]:
        name = self._name
        self._add(f"{HOME}status/{name}", Status("up", 1, 0, self._began_ms, name))
        if zone := self._hall.zones.get(name):
            self._add(f"{HOME}floor/{name}/{FRAME}", FloorLayout(FRAME, {name: zone}))
        return self._finish()

    def remember_pallets(self) -> Iterator[Published]:
        for number, at in enumerate(self._hall.pallets.round(2).tolist()):
            pallet = Landmark(FRAME, "pallet", (at.real, at.imag), 0.1)
            self._add(f"{HOME}landmark/{pallet_id(number)}", pallet)
            if number % 10 == 9:
                yield from self._finish()

    def see_newcomer(self, number: int) -> list[Published]:
        track = Track(f"1-n{number}", "person", (probe_m(number), 0), (0, 0), (*COVARIANCE, 0.1))
        covers = Coverage(square(0, 2), kinds=("person",))
        self._add(self._topics.report, TrackReport(FRAME, 2_500, 200, (track,), covers=covers))
        return self._finish()

    def scan(self) -> list[Published]:
        name, now_ns = self._name, self.now_ns
        scan, at_ms = self._hall.scan(name, now_ns / 1e9), self._began_ms + now_ns // 10**6
        tracks = tuple(self._tracks(scan))
        self._report(scan, tracks)
        if is_robot(name):
            self._add(self._topics.pose, scan.pose_reading, SAMPLE_MS)
            if report := self._poses.report(OwnPose(FRAME, now_ns, scan.pose), now_ns):
                self._add(self._topics.pose_report, report, sample_interval_ms(report))
        published = self._finish()
        if is_robot(name):
            self._decide(at_ms)
        sightings = (
            Sighting(
                f"t-{each.object}", each.kind, "", 5.0, *each.position, frame=FRAME, tracked=True
            )
            for each in tracks
        )
        for key, event in self._events.update(sightings, at_ms):
            self._add(f"{HOME}obstacle/{name}/{key}", event)
        for each in self._sampler.take_due(now_ns):
            self._open.setdefault((each.lane, False), []).append(each.message)
        self._add_telemetry(at_ms)
        return published + self._finish()

    def _tracks(self, scan: Scan) -> Iterator[Track]:
        before, self._filters = self._filters, {}
        for key, kind, x, y in scan.seen:
            noise = 0.25 if kind == "person" else 0.04
            own = before.get(key) or ConstantVelocityFilter(x, y, COVARIANCE, 0.0, 0.0, 4 * noise)
            own.predict(1 / self._hall.scans_per_s, noise)
            own.update(x, y, COVARIANCE)
            self._filters[key] = own
            spread = round(own.covariance[0] + 0.01, 4)
            variance = spread, 0.0, spread, round(own.velocity_variance, 3)
            position = round(own.x, 2), round(own.y, 2)
            velocity = round(own.vx, 2), round(own.vy, 2)
            yield Track(key, kind, position, velocity, variance, obstacle=f"t-{key}")

    def _report(self, scan: Scan, tracks: tuple[Track, ...]) -> None:
        is_camera, now_ns = not is_robot(self._name), self.now_ns
        covers = Coverage(scan.outline, kinds=("person",) if is_camera else ())
        placed = PlacedScan(FRAME, now_ns, scan.pose, covers, (), [], is_camera, is_partial=False)
        if report := self._pacer.report(placed, tracks, now_ns):
            self._add(self._topics.report, report, sample_interval_ms(report))
            if self._news.is_news(Observing(self._name, "sensor", report, now_ns), self._zones):
                self._sampler.hurry(self._topics.report)

    def _decide(self, at_ms: int) -> None:
        speed = round(self._random.random(), 7)
        lease = with_lease(Lease(LEASE_MS, at_ms, b"0"))
        self._add(self._topics.command, speed, SAMPLE_MS, lease)
        result = Inference(
            name="speed",
            version="1",
            tick_s=self.now_ns / 1e9,
            horizon_s=0.0,
            forecast=(speed,),
            latency_ms=speed * 9,
            state_age_ms=speed * 99,
            at_ms=at_ms,
        )
        self._add(self._topics.result, result, SAMPLE_MS)

    def _add_telemetry(self, at_ms: int) -> None:
        second, rest = divmod(next(self._scans), self._hall.scans_per_s)
        if rest == 0 and second % heartbeat_seconds(self._hall.size - 1) == 0:
            self._add(f"{HOME}heartbeat/{self._name}", Heartbeat(at_ms, 1, second, 10, second))
        if rest == 0 and second % 5 == 0:
            self._add(f"{HOME}resources/{self._name}", Resources(20.0, 80.0, 1.0, 55.0, at_ms))

    def _add(self, topic: str, value: object, sample_ms: int = 0, lease: bytes = b"") -> None:
        payload = msgspec.json.encode(value)
        qos, retained, _, priority, lifetime_ms, rank = place(topic, payload, 0, retained=False)
        self._clock = max(self._clock + 1, self.now_ns // 10**6 << 16)
        flags, lifetime_ms = qos << QOS_SHIFT | retained, LEASE_MS if lease else lifetime_ms
        message = message_of(self._clock, flags, lifetime_ms, rank, topic, payload, lease)
        lane, is_narrow = lane_of(priority, kept=qos > 0), "/obstacle/" in topic
        if sample_ms:
            self._sampler.set_interval(topic, sample_ms)
            is_narrow = self._sampler.may_skip(lane, message, self.now_ns)
        self._open.setdefault((lane, is_narrow), []).append(message)

    def _finish(self) -> list[Published]:
        bundles, self._open = self._open, {}
        return [
            Published(self.now_ns / 1e9, self._name, *key, each) for key, each in bundles.items()
        ]
