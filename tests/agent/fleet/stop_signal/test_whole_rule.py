"""Robots move exactly while they may, through boots, splits, wrong clocks, two operators and failing sensors.

The judge sees only the motors, and what each robot has been told. It uses nothing of the product.
"""

import asyncio
import json
import random
import time

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.fleet.settings import publishing
from tests.agent.fleet.stop_signal.robots import GO, STOP, order
from tests.features.hall.commands.robots import curve_settings

NAMES = "r1", "r2", "r3"
STEPS = 14
SETTLE_S = 8
CLOCK_ERRORS_MS = 0, 3_600_000, -3_600_000


class Judge:
    """What each robot has been told, if news reaches all running robots on the same side of a split."""

    def __init__(self):
        self.running, self.informed, self.seeing = set(NAMES), set(NAMES), set(NAMES)
        self.apart = set()
        self._stops = {name: set() for name in NAMES}
        self._lifted = {name: set() for name in NAMES}

    def stop(self, at):
        self._stops[at].add(object())

    def go(self, at):
        self._lifted[at] |= self._stops[at]
        self.informed.add(at)

    def spread(self):
        for side in self.running & self.apart, self.running - self.apart:
            for told in self._stops, self._lifted:
                news = set().union(*(told[name] for name in side))
                told.update({name: set(news) for name in side})
            if len(side) > 1:
                self.informed |= side

    def may_move(self):
        able = self.running & self.informed & self.seeing
        return {name for name in able if self._stops[name] <= self._lifted[name]}


class Trial:
    """Robots whose motors follow a command, on a floor without people."""

    def __init__(self, fleet, clock_error_ms):
        self.fleet, self.judge, self.story = fleet, Judge(), []
        self._clock_error_ms = clock_error_ms
        self._speeds, self._moved = {}, set()

    async def add(self, name, folder):
        settings = curve_settings(topic="local/speed", fallback=0)
        settings["floor"] |= {"observers": {"lidar": {}}}
        await self.fleet.add_device(settings | {"device": name, "swarm": str(folder)})
        self.fleet.run(name, self._hardware)

    async def _hardware(self, device):
        name = device.node.device

        def drive(batch):
            for message in batch:
                if message.topic == "local/speed" and name in self.judge.running:
                    self._speeds[name] = json.loads(message.payload)
                    self._moved |= {name} if self._speeds[name] else set()

        device.node.subscribe(drive, prefixes=("local/speed",))
        while True:
            if name in self.judge.seeing:
                await device.node.publish("local/flockmq/scan/lidar", b"[]")
            await asyncio.sleep(0.5)

    async def step(self, action, name, clock_error_ms=0):
        """Act, wait, and compare the motors with what the robots have been told."""
        self.story.append(f"{action} {name}")
        before = self.judge.may_move()
        self._moved.clear()
        self._clock_error_ms[0] = clock_error_ms
        await self._act(action, name)
        self.judge.spread()
        await asyncio.sleep(SETTLE_S)
        allowed = self.judge.may_move()
        assert self._moved <= before | allowed, f"a robot has moved without a permit: {self.story}"
        assert {name for name, speed in self._speeds.items() if speed} == allowed, self.story

    async def _act(self, action, name):
        fleet, judge = self.fleet, self.judge
        if action == "split":
            if judge.apart:
                judge.apart = set()
                await fleet.heal()
            else:
                judge.apart = {name}
                fleet.cut(name)
        elif action == "sensor":
            judge.seeing ^= {name}
        elif name not in judge.running:
            judge.running.add(name)
            await fleet.restart(name)
        elif action == "power":
            judge.running.remove(name)
            judge.informed.discard(name)
            self._speeds[name] = 0
            await fleet.kill(name)
        else:
            getattr(judge, action)(name)
            await order(fleet.device(name), STOP if action == "stop" else GO)


@pytest.fixture
async def trial(tmp_path, monkeypatch):
    clock_error_ms = [0]
    monkeypatch.setattr(publishing, "wall_ms", lambda: int(time.time() * 1e3) + clock_error_ms[0])
    (tmp_path / "rover.toml").touch()
    async with LocalFleet() as fleet:
        trial = Trial(fleet, clock_error_ms)
        for name in NAMES:
            await trial.add(name, tmp_path)
        await trial.step("split", "r1")  # a healthy swarm that nobody has stopped keeps moving
        yield trial


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_go_with_a_fast_clock_leaves_the_stop_beyond_a_split_in_force(trial):
    """Few seeds draw this story."""
    await trial.step("stop", "r2", max(CLOCK_ERRORS_MS))
    await trial.step("go", "r2", max(CLOCK_ERRORS_MS))
    await trial.step("stop", "r1")
    await trial.step("split", "r1")
    await trial.step("go", "r1")
    assert trial.judge.may_move() == {*NAMES}


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("seed", range(30))
async def test_robots_move_exactly_while_they_may(trial, seed):
    choices = random.Random(seed)
    clocks = choices.sample(CLOCK_ERRORS_MS, 2)
    for _ in range(STEPS):
        (action,) = choices.choices(["stop", "go", "split", "power", "sensor"], [3, 4, 3, 3, 1])
        await trial.step(action, choices.choice(NAMES), choices.choice(clocks))

    for name in sorted({*NAMES} - trial.judge.running):
        await trial.step("power", name)
    for name in sorted({*NAMES} - trial.judge.seeing):
        await trial.step("sensor", name)
    if trial.judge.apart:
        await trial.step("split", "r1")
    await trial.step("go", choices.choice(NAMES), choices.choice(clocks))
    assert trial.judge.may_move() == {*NAMES}
