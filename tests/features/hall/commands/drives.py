"""A robot's real inputs and command, with a function as the model and made-up reports. Run it on virtual time."""

import asyncio
import time
from types import SimpleNamespace

import msgspec

from flockmq.features.hall.commands.command import Command
from flockmq.features.hall.commands.curve_runner import CurveRunner
from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.contract.payloads.hall import HallPlan
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.own_sensors import own_sensors
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.optional_names.commands import ModelCommandConfig
from flockmq_agent.core.parts.events import Origin
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.fleet.settings.halls import hall_in_force
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.reducer import World
from tests.agent.world.floor_messages import pose, scan
from tests.agent.world.world_inputs import SITE
from tests.features.floor_tracker.simulation import box

FULL, CRAWL = 1.5, 0.2
NEAR = {"nearest": 1, "kinds": ["person"], "of": ["distance", "present"]}


def area(*edges, **more):
    return Coverage(box(*edges), **more)


class Drive:
    """The robot stands at `pose`. Its speed is 0 within 1 m of an object, and full from 2.5 m on.

    Attributes:
        scans: By `device` or `device/sensor`: the arguments of the report that it sends ten times a second.
        sent: The value, lease in milliseconds, and fallback of each message.
    """

    def __init__(self, inputs=NEAR, floor=None, **command):
        table = {"topic": "speed", "min": 0, "max": FULL, "fallback": CRAWL, "age_max_ms": 500}
        config = msgspec.convert(table | command, ModelCommandConfig)
        floor = msgspec.convert({"frame": "hall", "pose": "pose"} | (floor or {}), FloorConfig)
        self.world, self.pose, self.scans, self.sent = World(SITE, "robot"), (0, 0, 0), {}, []
        self.has_model = self.has_floor_inputs = True
        self.suspects_jumps = False
        self.model = lambda distance, present, *_: distance - 1 if present else FULL
        self.world.floor_state.set_hall("hall", hall_in_force(floor, HallPlan("hall")))
        if config.safe:
            self.world.floor_state.remember_lost(
                (),
                0,
                reach_age_ms=config.age_max_ms * bool(config.watched and config.watched.reach),
            )
        if floor.body:
            self.world.floor_state.set_own_body(floor.body.kind, floor.body.radius_m)
        self._fields = make("robot", {"inputs": {"x": inputs}})
        node = SimpleNamespace(leased_topics=SimpleNamespace(publish=self._publish))
        self.command = Command(config, floor, self.world, {}, node)
        sensors = own_sensors(load({"device": self.world.device}), config.age_max_ms)
        self._runner = CurveRunner(self.command, self.world, sensors, {}) if config.curve else None
        if not self._runner:
            self._fields.look(self.world, time.monotonic_ns())
        self.command.start()

    def _publish(self, _topic, payload, left_ms, fallback):
        self.sent.append((round(float(payload), 2), left_ms, round(float(fallback), 2)))

    @property
    def why(self):
        return self.command.status.why

    def sees(self, name, *tracks, **fields):
        self.scans[name] = tracks, fields

    def hear(self, *messages):
        self.world.apply_batch(messages, time.monotonic_ns())
        self.command.on_observation()

    async def speed(self, seconds=0.1):
        """Run for a while, and return the last speed."""
        for _ in range(round(seconds * 10)):
            await asyncio.sleep(0.1)
            if self.pose:
                before, now_ns = (
                    self.suspects_jumps and self.world.floor_state.own_pose,
                    time.monotonic_ns(),
                )
                jump = before.jump_to(now_ns, self.pose) if before else None
                self.world.floor_state.set_own_pose(OwnPose("hall", now_ns, self.pose, jump=jump))
                self.hear(pose(*self.pose))
            for name, (tracks, fields) in self.scans.items():
                device, _, sensor = name.partition("/")
                self.hear(scan(*tracks, device=device, sensor=sensor or "sensor", **fields))
            if self._runner:
                self._runner.run_once()
            elif self.has_model:
                self._infer()
        return self.sent[-1][0]

    async def speeds(self, seconds):
        """Run for a while, and return every speed that was in force."""
        start = len(self.sent) - 1
        await self.speed(seconds)
        return {value for value, _, _ in self.sent[start:]}

    def give(self, value, age_ms=0):
        """Give the result of a model without floor inputs."""
        at_ns = time.monotonic_ns() - age_ms * 10**6
        self.command.on_value(float(value), Origin(at_ns, at_ns, None))

    def _infer(self):
        if not self.has_floor_inputs:
            self.give(FULL)
            return
        self._fields.look(self.world, now_ns := time.monotonic_ns())
        try:
            inputs, lacks = self._fields.known_inputs()
        except InputRefused as refused:
            self.command.on_failure(refused.reason)
            return
        origin = Origin(now_ns, now_ns, self._fields.floor.basis(), lacks=lacks)
        self.command.on_value(float(self.model(*inputs["x"])), origin)
