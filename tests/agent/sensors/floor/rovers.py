"""Rovers that drive along a path and claim a sample, and what the maps say about it."""

import asyncio
import json
import time
from contextlib import asynccontextmanager

from flockmq.testing import LocalFleet
from flockmq_agent.world.floor.state import stand_in_id
from tests.features.floor_tracker.team import ROBOT
from tests.features.hall.commands.robots import curve_settings


class Yard:
    """A fleet with the samples s1 at the origin and s2 north of it.

    Attributes:
        poses: By rover, the fields of its pose, or a function that returns them for a time.
    """

    def __init__(self, fleet, names):
        self.fleet, self.names = fleet, names
        self.poses = {name: {"x_m": 20 + index} for index, name in enumerate(names)}

    async def run(self, seconds, step_s=0.1):
        """Publish the poses for a time. Return the successive holders of s1 on the last rover's map."""
        holders = []
        for step in range(round(seconds / step_s)):
            for name, pose in self.poses.items():
                await self.publish(name, pose(step * step_s) if callable(pose) else pose)
            await asyncio.sleep(step_s)
            if holders[-1:] != [holder := self.holder(self.names[-1])]:
                holders.append(holder)
        return holders

    async def publish(self, name, fields):
        pose = json.dumps({"y_m": 0, "heading_rad": 0} | fields)
        await self.fleet.device(name).publish(f"flock/v1/home/sensor/{name}/pose", pose)

    def holder(self, on, sample="s1"):
        floor = self.fleet.device(on).world.floor("map")
        return floor.claimed_by(time.monotonic_ns()).get(stand_in_id(("", sample)))

    def holders(self, sample="s1"):
        return {self.holder(name, sample) for name in self.names}

    def lapses(self, name):
        problems = self.fleet.device(name).report()["problems"]
        return [
            f"{one['what']}: {one['why']}"
            for one in problems
            if "lapsed" in one["what"] and one["device"] == name
        ]


@asynccontextmanager
async def yard(names, *, obeys_stops=False, sends_go=True, **fields):
    async with LocalFleet(sends_go=sends_go) as fleet:
        for name in names:
            watched = {"range_m": 4, "view_deg": 120}
            settings = curve_settings(topic=f"{name}/speed", watched=watched) if obeys_stops else {}
            await fleet.add_device(settings | {"device": name, "floor": ROBOT})
        for sample, y_m in ("s1", 0), ("s2", 5):
            await fleet.device(names[0]).report_obstacle(
                sample, "sample", 0, y_m, ttl_s=3600, shared=True, **fields
            )
        await (made := Yard(fleet, names)).run(0.3)
        yield made
