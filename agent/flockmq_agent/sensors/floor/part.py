"""The part that keeps a device on the floor: publishes its zones and its pose, and serves the floor to MQTT clients.

It runs on every device, since any device can be asked for the objects. While there is no floor it only waits. It also
expires each track report on time, so that a dead observer's zones stop counting as watched.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.contract.local_topics import FLOOR_TOPIC
from flockmq_agent.contract.messages import PayloadInvalid, decode_reading, encode, encode_reading
from flockmq_agent.contract.payloads.floor import FloorLayout, TrackReport
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.text.names import as_id
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.sensors.floor.poses import PlacementError, PoseHistory
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.floor.summary import nearest_summary, objects_summary, zone_summary
from flockmq_agent.world.floor.view import POSE_AGE_MAX_S, POSE_REPORT
from flockmq_broker.api.topics import topic_matcher, topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from flockmq_agent.core.parts.base import CurrentValues, Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.floor.view import Floor
    from flockmq_broker.api.topics import Delivered

__all__ = ["FloorPart"]

ANSWER_S: Final = 0.1
"""Minimum time between two messages on a `local/flockmq/floor/` topic."""
POSE_S: Final = 0.04
"""Minimum time between two reports of a robot's pose, in which it moves a few centimetres."""
STANDING_S: Final = 0.3
"""Minimum time between two reports of a robot's pose while the pose does not change."""
START_S: Final = 10.0
"""How long a robot's software may take to publish its first pose, or another device its first report."""


class FloorPart(Part):
    """The floor of one device."""

    def __init__(self, context: PartContext) -> None:
        self._here, self._world = context.here, context.world
        self._is_configured = context.config.floor is not None
        self._config = config = context.config.floor or FloorConfig()
        self.poses = PoseHistory(config)
        """This device's poses, which its observers share."""
        self._pose_topic = ""
        if config.pose_reading:
            self._pose_topic = topic_names.sensor_topic(
                site=self._here.site, device=self._here.device, name=config.pose_reading
            )
        self._is_pose_direct = False
        """Whether a sensor of this device gives the pose, with the time of its capture."""
        self._reported: tuple[int, Any] = (0, None)
        """The time and value of the last pose that was reported."""
        self._changed = asyncio.Event()
        self._answers: dict[str, bytes] = {}
        """By topic: the last answer, so that an unchanged one is not repeated."""

    def listens(self) -> Listeners:
        listeners: dict[str, Callable[..., None]] = dict.fromkeys(
            ("tracks", "landmark", "floor", "obstacle"), self._on_change
        )
        return listeners | ({"sensor": self._on_reading} if self._pose_topic else {})

    async def start(self) -> None:
        config, here = self._config, self._here
        if self.names():
            fixed = None if isinstance(config.pose, str) else config.pose
            layout = FloorLayout(frame=config.frame, zones=config.zones, pose=fixed)
            topic = topic_names.floor_topic(
                site=here.site, device=here.device, name=_level(config.frame)
            )
            if here.node.retained_value(topic) != encode(layout):
                here.publish(topic, layout)

    def runs(self) -> PartTasks:
        return {"floor": self._serve}

    def names(self) -> Mapping[str, Collection[str]]:
        has_layout = self._config.zones or isinstance(self._config.pose, tuple)
        return {"floor": (_level(self._config.frame),)} if has_layout else {}

    def current(self, topic_filter: str) -> CurrentValues:
        if self._world.floors():
            for topic, payload in self._answer(topic_matcher(topic_filter)):
                if self._answers.get(topic) != payload:
                    self._answers[topic] = b""  # subscribers differ, so all get the next answer
                yield topic, payload, 0

    def problems(self) -> Iterable[ProblemFinding]:
        if self._pose_topic:
            try:
                self.poses.at(time.monotonic_ns())
            except PlacementError as error:
                why, _, do = str(error).partition("; ")
                after_s = START_S if self.poses.newest is None and not self.poses.problem else 2.0
                yield ProblemFinding(
                    "pose", "its place on the floor is unknown", why, do, after_s=after_s
                )
        if self._is_configured:
            yield from self._floor_problems()

    def take_reading(self, name: str, reading: object, captured_ns: int) -> None:
        """Take a reading of one of this device's sensors, before its sightings are placed."""
        if self._pose_topic and name == self._config.pose_reading:
            self._is_pose_direct = True
            try:
                self._add_pose(encode_reading(reading), captured_ns)
            except PayloadInvalid as error:
                self.poses.problem = f"the pose is invalid: {str(error).removeprefix('sensor: ')}"

    def _floor_problems(self) -> Iterator[ProblemFinding]:
        """Yield a frame that nobody else has, and each zone of this device that is not watched."""
        frame, device = self._config.frame, self._here.device
        others = {
            name
            for name, floor in self._world.floors().items()
            if any(each.device != device for each in floor.observers)
        }
        if others and frame not in others:
            yield ProblemFinding(
                "frame", f'no other observer uses the frame "{frame}"', f"they use {', '.join(sorted(others))}",
                "write the same frame in [floor] on all devices of one floor", NOTE, after_s=START_S,
            )  # fmt: skip
        zones = self._world.floor(frame).zones
        for name in self._config.zones:
            if name in zones and not zones[name].is_watched():
                yield ProblemFinding(
                    "zone", f"the zone {name} is not watched", "living observers do not cover all of it",
                    "look at the map; an observer that is no camera needs range_m or covers in [floor.observers]",
                    NOTE, about=name, after_s=START_S,
                )  # fmt: skip

    def _on_change(self, *_: object) -> None:
        self._changed.set()

    def _on_reading(self, message: Delivered, _: object) -> None:
        """Take a pose that a program has published as a reading of this device."""
        if message.topic == self._pose_topic and not (self._is_pose_direct or message.rebuild):
            with contextlib.suppress(PayloadInvalid):  # counted by the world
                self._add_pose(message.payload, message.made_ns or time.monotonic_ns())

    def _add_pose(self, payload: bytes, at_ns: int) -> None:
        self.poses.add(decode_reading(payload).values, at_ns)
        if self.poses.problem or self.poses.newest is None:
            return
        self._world.own_pose = OwnPose(self._config.frame, *self.poses.newest)
        x, y, heading = self.poses.newest[1]
        pose = round(x, 2), round(y, 2), round(heading, 3)
        if at_ns - self._reported[0] >= (STANDING_S if pose == self._reported[1] else POSE_S) * 1e9:
            self._reported, here = (at_ns, pose), self._here
            period_ms = round(POSE_AGE_MAX_S * 1_000)
            here.publish(
                topic_names.tracks_topic(site=here.site, device=here.device, sensor=POSE_REPORT),
                TrackReport(
                    frame=self._config.frame, ttl_ms=2 * period_ms, period_ms=period_ms, pose=pose
                ),
            )

    async def _serve(self) -> None:
        """Expire reports, and publish the answers that have changed to the clients that subscribe to them."""
        node = self._here.node
        while True:
            expiry_ns = self._world.next_floor_expiry_ns
            wait_s = None if expiry_ns is None else max(expiry_ns - time.monotonic_ns(), 0) / 1e9
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._changed.wait()
            self._changed.clear()
            self._world.expire_until(time.monotonic_ns())
            before, self._answers = self._answers, dict(self._answer(node.has_subscribers))
            # A floor or a zone that is gone must not leave its last count standing.
            gone = {topic: _nothing_known(topic) for topic in before.keys() - self._answers.keys()}
            for topic, payload in (gone | self._answers).items():
                if payload != before.get(topic):
                    node.publish_nowait(topic, payload)
            await asyncio.sleep(ANSWER_S)

    def _answer(self, is_wanted: Callable[[str], object]) -> Iterator[tuple[str, bytes]]:
        """Yield topic and payload of each query that is wanted. Nothing is computed for the others."""
        for frame, floor in self._world.floors().items():
            yield from self._answer_for(f"{FLOOR_TOPIC}{_level(frame)}/", floor, is_wanted)

    def _answer_for(
        self, prefix: str, floor: Floor, is_wanted: Callable[[str], object]
    ) -> Iterator[tuple[str, bytes]]:
        device = self._here.device
        wants_all = is_wanted(f"{prefix}objects")
        wants_nearest = device in floor.poses and is_wanted(f"{prefix}nearest")
        if wants_all or wants_nearest:
            objects = objects_summary(floor, device, time.monotonic_ns())
            if wants_all:
                yield f"{prefix}objects", orjson.dumps(objects)
            if wants_nearest:
                yield f"{prefix}nearest", orjson.dumps(nearest_summary(objects))
        for name in floor.outlines:
            if is_wanted(topic := f"{prefix}zone/{name}"):
                yield topic, orjson.dumps(zone_summary(floor.zones[name]))


def _level(frame: str) -> str:
    """Return a frame's name as a level of a topic."""
    return as_id(frame) or "frame"


def _nothing_known(topic: str) -> bytes:
    if topic.split("/")[4] == "zone":
        return b'{"watched":false,"count":null,"at_least":0,"kinds":{},"objects":[]}'
    return b"[]" if topic.endswith("objects") else b"null"
