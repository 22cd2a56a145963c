"""The page about claims: two rovers with its configuration and its agent share out two samples."""

import asyncio
import re
import time
import tomllib
from types import SimpleNamespace

import pytest

from flockmq_agent.inference.local.field_inputs import make
from rover_control import Agent, Report, Result
from rover_control.agent import report_pose
from tests.agent.operations.swarm import swarm
from tests.support.paths import ROOT

PAGE = (ROOT / "docs/features/claims.md").read_text()
BLOCKS = dict(re.findall(r"```(\w+)\n(.*?)```", PAGE, re.DOTALL))
CONFIG = tomllib.loads(BLOCKS["toml"])


class Rover:
    """A standing rover with the page's agent, and a model that always chooses the first row."""

    def __init__(self, fleet, name, x_m):
        self.name, self.device, self.has_arrived = name, fleet.device(name), False
        exec(BLOCKS["python"], page := {"Agent": Agent})
        pose = {"x_m": x_m, "y_m": 0, "heading_rad": 0}
        hardware = {
            "pose": lambda: pose,
            "collect": lambda: self.has_arrived,
            "drive": lambda _: None,
        }
        self.agent = page["Collector"](SimpleNamespace(**hardware))

    async def send(self, fill):
        fill(report := Report(f"flock/v1/home/sensor/{self.name}"))
        for message in report.messages:
            await self.device.publish(message.topic, message.payload)

    async def step(self):
        await self.send(lambda report: report_pose(self.agent, report, "pose"))
        await asyncio.sleep(0.1)
        inputs = make(self.name, {"inputs": CONFIG["model"]["inputs"]})
        inputs.look(self.device.world, time.monotonic_ns())
        result = {"outputs": {"speed": [[0]], "choice": [0]}, "rows": inputs.row_ids()}
        await self.send(lambda report: self.agent.act(Result(result), report))


async def claims_after(steps, *rovers):
    for _ in range(steps):
        await asyncio.gather(*(rover.step() for rover in rovers))
    return [rover.agent.claim for rover in rovers]


@pytest.mark.virtual_time
async def test_rovers_choose_different_samples_and_take_over_that_of_a_lost_one():
    async with swarm("r1", "r2", floor=CONFIG["floor"]) as fleet:
        for name, x_m in ("s4", 4), ("s9", 9):
            await fleet.device("r1").report_obstacle(name, "sample", x_m, 0, shared=True)
        one, two = Rover(fleet, "r1", 1), Rover(fleet, "r2", 0)
        assert await claims_after(3, one, two) == ["s4", "s9"]
        fleet.cut("r1")
        assert await claims_after(20, two) == ["s4"]
        two.has_arrived = True
        await claims_after(1, two)
        two.has_arrived = False
        assert await claims_after(2, two) == ["s9"]
        await fleet.heal()
        assert await claims_after(5, one, two) == [None, "s9"]
