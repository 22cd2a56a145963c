"""A stand-in: the checkout's real node, with an imitation of the agent above it.

It knows the true ids, so it needs no tracker and has no world. Its filter, pacers, obstacle events and samples are
flockmq's own.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from bench.warehouse.hall import (
    COVARIANCE,
    FRAME,
    PROBE,
    SCANS_PER_S,
    SENSOR_TTL_MS,
    is_robot,
    pallet_id,
    square,
)
from flockmq import Sighting
from flockmq.features.floor_tracker.report_pacer import ReportPacer
from flockmq.features.floor_tracker.scan_placer import PlacedScan
from flockmq.features.tracking.kalman import ConstantVelocityFilter
from flockmq.version import VERSION
from flockmq_agent.contract.messages import Heartbeat, Inference, Resources, Status
from flockmq_agent.contract.payloads.floor import (
    Coverage,
    FloorLayout,
    Landmark,
    Track,
    TrackReport,
)
from flockmq_agent.core.config.device_config import load
from flockmq_agent.fleet.interest.footprints import Box, slack_m
from flockmq_agent.fleet.interest.urgent_reports import SAMPLE_MS, UrgencyCheck, sample_interval_ms
from flockmq_agent.fleet.network.node_factory import identity_from, make_node
from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from flockmq_agent.sensors.obstacle_events import ObstacleTracker
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.liveness import heartbeat_seconds
from flockmq_broker.api.node import DatagramClient, DatagramServer, Store, UdpTransport
from flockmq_broker.mesh.link.link_role import WIRED, WIRELESS
from flockmq_broker.services.rpc.calls import RpcEndpoint

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.warehouse.hall import Hall, Scan

HOME: Final = "flock/v1/home/"
PROBE_STEP_M: Final = 0.0002
LEASE_MS: Final = 500
UNREAD_SCANS_PER_S: Final = 5
"""The rate of a stand-in of which the measured device and its neighbours get only samples. It saves CPU time.

At a lower rate, its topics would seem to pause, and each message would be a sample.
"""
HIDDEN_S: Final = 2
"""How long a tracker keeps an object that has left its view."""
NOISES: Final = {"person": 0.25, "pallet": 0.04}
"""By kind: the process noise of its filter."""
SLOW_S: Final = 5
"""The interval of a device's resources message."""
FOR_EVER_NS: Final = 2**62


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
    """Return the distance of the person in one of the probe's first 5,000 scans."""
    return round(1.2 - number * PROBE_STEP_M, 4)


class _Followed(NamedTuple):
    kind: str
    filter: ConstantVelocityFilter
    seen_s: float


class StandIn:
    """An observer of the hall, or the probe. `config` has its device.toml."""

    def __init__(self, hall: Hall, config: dict[str, Any]) -> None:
        loaded = load(config)
        name, tls = loaded.device, identity_from(loaded)
        assert tls is not None
        self.tls, self.node = tls, make_node(loaded, Store(Path(loaded.state)), tls, None)
        self._calls = RpcEndpoint(self.node, loaded.site)
        self._name, self._hall, self._topics = name, hall, Topics.of(name)
        self._random, self._scans_per_s = random.Random(name), SCANS_PER_S
        self._objects: dict[str, _Followed] = {}
        self._pacer, self._poses = ReportPacer(SENSOR_TTL_MS), PoseReporter(name, None)
        self._events = ObstacleTracker(SENSOR_TTL_MS, lambda: 1, time.monotonic_ns)
        self._urgency_check = UrgencyCheck(slack_m(is_robot=is_robot(name)))
        self._zones = [
            (Box.around(each), each)
            for of, each in hall.zones.items()
            if abs(hall.homes[of] - hall.homes.get(name, 0)) < 25
        ]
        self.probes_ns: list[int] = []
        """When each report of the probe was due."""

    async def start(self) -> None:
        """Start the node, and offer datagrams."""
        self.node.demand.sample(self._topics.report, SAMPLE_MS)
        if is_robot(self._name):
            self.node.leased_topics.own(self._topics.command, is_exclusive=True)
            for topic in (self._topics.pose, self._topics.result, self._topics.command):
                self.node.demand.sample(topic, SAMPLE_MS)
        self.node.settings.set_medium(WIRELESS if is_robot(self._name) else WIRED)
        self.node.settings.set_fleet_size(self._hall.size)
        await self.node.start()
        DatagramServer(self.node, self._calls, UdpTransport(self.node, self.tls))

    def announce(self) -> None:
        """Publish the status and the zone."""
        name = self._name
        self._publish(f"{HOME}status/{name}", Status("up", 1, 0, _now_ms(), name))
        if zone := self._hall.zones.get(name):
            self._publish(f"{HOME}floor/{name}/{FRAME}", FloorLayout(FRAME, {name: zone}))

    def remember_pallets(self) -> None:
        """Publish the landmarks of the whole hall."""
        for number, at in enumerate(self._hall.pallets.round(2).tolist()):
            pallet = Landmark(FRAME, "pallet", (at.real, at.imag), 0.1)
            self._publish(f"{HOME}landmark/{pallet_id(number)}", pallet)

    async def add_interest(self, origin: str) -> None:
        """Fetch an origin's track reports as datagrams, until cancelled."""
        self.node.interests.add(origin, Topics.of(origin).report, FOR_EVER_NS)
        await DatagramClient(self.node, self._calls, UdpTransport(self.node, self.tls)).run()

    async def observe(self, began_ns: int, *, is_read: bool) -> None:
        """Scan and publish, until cancelled."""
        self._scans_per_s = rate = SCANS_PER_S if is_read else UNREAD_SCANS_PER_S
        phase = self._random.random()
        # Observers that began together would send their samples together.
        first = 0 if self._name == PROBE else self._random.randrange(rate * SAMPLE_MS // 1_000)
        for number in itertools.count(first):
            if self._name == PROBE:  # so that it meets the device in every state
                phase = 0.8 * self._random.random()
            due_ns = began_ns + round((number + phase) / rate * 1e9)
            await asyncio.sleep((due_ns - time.monotonic_ns()) / 1e9)
            if self._name == PROBE:
                self.probes_ns.append(due_ns)
                self._see_newcomer(number)
            else:
                await self._scan((due_ns - began_ns) / 1e9)

    async def send_telemetry(self) -> None:
        """Publish heartbeats, resources and the count of obstacles, until cancelled."""
        name, counted = self._name, 0
        await asyncio.sleep(self._random.random())
        for second in itertools.count(self._random.randrange(60)):
            if second % heartbeat_seconds(self._hall.size - 1) == 0:
                self._publish(f"{HOME}heartbeat/{name}", Heartbeat(_now_ms(), 1, second, 9, second))
            if second % SLOW_S == 0:
                self._publish(
                    f"{HOME}resources/{name}",
                    Resources(20.0, 80.0, 1.0, 55.0, _now_ms(), release=VERSION),
                )
            if counted < self._events.appeared:
                counted = self._events.appeared
                self._publish(
                    f"{HOME}count/{name}/obstacles", {"p": {f"{name}:1": counted}, "n": {}}
                )
            await asyncio.sleep(1)

    def _see_newcomer(self, number: int) -> None:
        track = Track(f"1-n{number}", "person", (probe_m(number), 0), (0, 0), (*COVARIANCE, 0.1))
        covers = Coverage(square(0, 2), kinds=("person",))
        self._publish(self._topics.report, TrackReport(FRAME, 2_500, 200, (track,), covers=covers))
        self.node.send_now()

    async def _scan(self, at_s: float) -> None:
        name, now_ns = self._name, time.monotonic_ns()
        scan = self._hall.scan(name, at_s)
        tracks = tuple(self._tracks(scan, at_s))
        self._report(scan, tracks, now_ns)
        if is_robot(name):
            if report := self._poses.report(OwnPose(FRAME, now_ns, scan.pose), now_ns):
                self._publish(self._topics.pose_report, report)
                self.node.demand.sample(self._topics.pose_report, sample_interval_ms(report))
            self._publish(self._topics.pose, scan.pose_reading)
        self.node.send_now()
        await asyncio.sleep(0.005)
        if is_robot(name):
            self._decide(at_s)
        sightings = (
            Sighting(
                f"t-{each.object}", each.kind, "", 5.0, *each.position, frame=FRAME, tracked=True
            )
            for each in tracks
        )
        for key, event in self._events.update(sightings, _now_ms()):
            self._publish(f"{HOME}obstacle/{name}/{key}", event)

    def _tracks(self, scan: Scan, at_s: float) -> Iterator[Track]:
        self._objects = {
            key: each for key, each in self._objects.items() if at_s - each.seen_s < HIDDEN_S
        }
        for each in self._objects.values():
            each.filter.predict(1 / self._scans_per_s, NOISES[each.kind])
        for key, kind, x, y in scan.seen:
            known = self._objects.get(key)
            own = (
                known.filter
                if known
                else ConstantVelocityFilter(x, y, COVARIANCE, 0.0, 0.0, 4 * NOISES[kind])
            )
            own.update(x, y, COVARIANCE)
            self._objects[key] = _Followed(kind, own, at_s)
        for key, (kind, own, seen_s) in self._objects.items():
            spread, age_ms = round(own.covariance[0] + 0.01, 4), round((at_s - seen_s) * 1e3)
            variance = spread, 0.0, spread, round(own.velocity_variance, 3)
            position = round(own.x, 2), round(own.y, 2)
            velocity = round(own.vx, 2), round(own.vy, 2)
            track = Track(
                key, kind, position, velocity, variance, age_ms=age_ms, obstacle=f"t-{key}"
            )
            yield replace(track, state="hidden") if age_ms else track

    def _report(self, scan: Scan, tracks: tuple[Track, ...], now_ns: int) -> None:
        is_camera = not is_robot(self._name)
        covers = Coverage(scan.outline, kinds=("person",) if is_camera else ())
        placed = PlacedScan(FRAME, now_ns, scan.pose, covers, (), [], is_camera, is_partial=False)
        if report := self._pacer.report(placed, tracks, now_ns):
            self._publish(self._topics.report, report)
            is_urgent = self._urgency_check.is_urgent(
                Observing(self._name, "sensor", report, now_ns), self._zones
            )
            self.node.demand.sample(
                self._topics.report, sample_interval_ms(report), is_news=is_urgent
            )

    def _decide(self, at_s: float) -> None:
        speed = round(self._random.random(), 7)
        self.node.leased_topics.publish(self._topics.command, str(speed).encode(), LEASE_MS, b"0")
        result = Inference(
            name="speed",
            version="1",
            tick_s=at_s,
            horizon_s=0.0,
            forecast=(speed,),
            latency_ms=speed * 9,
            state_age_ms=speed * 99,
            at_ms=_now_ms(),
        )
        self._publish(self._topics.result, result)

    def _publish(self, topic: str, value: object) -> None:
        self.node.publish_nowait(topic, msgspec.json.encode(value))


def _now_ms() -> int:
    return time.time_ns() // 10**6
