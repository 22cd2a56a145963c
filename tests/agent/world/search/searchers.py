"""Robots that search a yard on virtual time. Their devices compute rows as for a model, but run none."""

import asyncio
import math
import time
from contextlib import asynccontextmanager
from unittest.mock import patch

from flockmq.testing import LocalFleet
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.world.search.search import Search
from tests.features.floor_tracker.team import publish_pose

COLUMNS = ["x", "y", "mine", "taken"]
CAMERA = {"range_m": 3, "view_deg": 70, "kinds": ["can"]}


def rectangle(west, south, east, north):
    return [[west, south], [east, south], [east, north], [west, north]]


def config(name, size_m=12, camera=CAMERA, floor=(), **keys):
    places = {"nearest": 3, "unsearched_s": 600, "of": COLUMNS} | keys
    tables = {
        "pose": "pose",
        "body": {"kind": "robot", "radius_m": 0.2},
        "remember": ["can"],
        "walls": rectangle(0, 0, size_m, size_m),
        "observers": {"eye": camera},
    }
    model = {"name": "drive", "inputs": {"places": places}}
    return {"device": name, "floor": tables | dict(floor), "model": model}


@asynccontextmanager
async def search_fleet():
    with patch("flockmq_agent.part_table.has_inference", return_value=False):
        async with LocalFleet() as fleet:
            yield fleet


class Searcher:
    """A robot that cannot drive sideways. It steers to its own place, or else to the nearest."""

    def __init__(self, fleet, tables, x_m, y_m, heading_rad=0.0):
        self.fleet, self.name, self.tables = fleet, tables["device"], tables
        self.pose, self.claim, self.driven_m = [x_m, y_m, heading_rad], None, 0.0
        self.scan, self.fields = [], {}
        self.claims, self.is_free = True, lambda x, y: True
        self._inputs = None, None

    @classmethod
    async def added(cls, fleet, name, *pose, **keys):
        tables = config(name, **keys)
        await fleet.add_device(tables)
        return cls(fleet, tables, *pose)

    @property
    def device(self):
        return self.fleet.device(self.name)

    @property
    def progress(self):
        return Search.of(self.device.world.floor_state).progress(time.monotonic_ns())

    async def sense(self):
        await publish_pose(self.fleet, self.name, *self.pose, claim=self.claim, **self.fields)
        await self.device.publish("local/flockmq/scan/eye", self.scan)

    def inputs(self):
        if self._inputs[0] is not self.device:
            self._inputs = self.device, make(self.name, {"inputs": self.tables["model"]["inputs"]})
        self._inputs[1].look(self.device.world, time.monotonic_ns())
        return self._inputs[1]

    def rows(self):
        inputs = self.inputs()
        values = inputs.inputs()["places"].reshape(-1, len(COLUMNS)).tolist()
        return {
            key: row for key, row in zip(inputs.row_ids()["places"], values, strict=True) if key
        }

    def drive(self, seconds):
        rows = self.rows()
        place = max(rows, key=lambda key: rows[key][2], default=None)
        self.claim = place if self.claims else None
        if place is not None:
            bearing = math.atan2(rows[place][1], rows[place][0])
            x, y, heading = self.pose
            heading += max(-1.5 * seconds, min(1.5 * seconds, bearing))
            speed_mps = (
                1 if rows[place][0] > 0.5 else 0.25
            )  # or it would overrun a near point unseen
            step_m = speed_mps * seconds * (abs(bearing) < 0.5)
            ahead = x + step_m * math.cos(heading), y + step_m * math.sin(heading)
            if self.is_free(*ahead):
                (x, y), self.driven_m = ahead, self.driven_m + step_m
            self.pose = [x, y, math.remainder(heading, math.tau)]


async def watch(seconds, *robots):
    """Let robots stand and scan five times a second."""
    for _ in range(round(seconds * 5)):
        for robot in robots:
            await robot.sense()
        await asyncio.sleep(0.2)


async def search(*robots, at_most_s):
    """Let robots drive until none of them has a place left."""
    await watch(0.4, *robots)
    for _ in range(at_most_s * 5):
        for robot in robots:
            robot.drive(0.2)
        await watch(0.2, *robots)
        if not any(robot.progress.places for robot in robots):
            return
    raise AssertionError([(robot.pose, robot.progress) for robot in robots])
