"""A whole device with the recommended file, on a vehicle that drives straight on. Run it on virtual time."""

import asyncio
import json
import math

from sim.driving.geometry import Box, relative
from sim.loop.robot_file import robot_file

WALLS = Box(-9, -9, 60, 9)


def repeat(fleet, name, topic, make):
    """Publish what `make` returns five times a second, unless that is None."""

    async def program(device):
        while True:
            if (payload := make()) is not None:
                await device.publish(topic, json.dumps(payload))
            await asyncio.sleep(0.2)

    fleet.run(name, program)


async def add_camera(fleet, objects, **floor):
    """Add a device `camera` that covers the whole hall, and keeps reporting a list."""
    camera = await fleet.add_device({"device": "camera", "floor": floor})
    repeat(
        fleet,
        "camera",
        "local/flockmq/scan/top",
        lambda: {"objects": objects, "covers": WALLS.corners},
    )
    return camera


class Vehicle:
    """Change its `tables` before the start.

    Attributes:
        said: Replaces keys of its true pose.
        others: The vehicles that its LiDAR detects.
        scan: Replaces the LiDAR's message.
    """

    def __init__(self, name, x=0, y=0, heading=0.0, *, wish_mps=0.0, shelves=()):
        self.name, self.x, self.y, self.heading, self.wish_mps = name, x, y, heading, wish_mps
        self.tables = robot_file(name, WALLS, shelves)
        self.limit, self.said, self.others, self.scan = 0.0, {}, [], self._detect

    async def start(self, fleet):
        self.device = await fleet.add_device(self.tables)
        repeat(fleet, self.name, f"flock/v1/home/sensor/{self.name}/pose", self._move)
        repeat(fleet, self.name, "local/flockmq/scan/lidar", lambda: self.scan())  # noqa: PLW0108 - tests replace it
        fleet.run(self.name, self._obey)
        return self

    async def limit_after(self, seconds):
        await asyncio.sleep(seconds)
        return self.limit

    @property
    def why(self):
        return self.device.report()["commands"][0].get("why", "")

    def _move(self):
        way_m = 0.2 * min(self.limit, self.wish_mps)
        self.x += way_m * math.cos(self.heading)
        self.y += way_m * math.sin(self.heading)
        pose = {"x_m": self.x, "y_m": self.y, "heading_rad": self.heading, "battery": 80}
        return pose | self.said

    def _detect(self):
        lidar, pose = self.tables["floor"]["observers"]["lidar"], (self.x, self.y, self.heading)
        places = (
            relative(pose, (each.x, each.y)) for each in self.others if "robot" in lidar["kinds"]
        )
        return [
            {"kind": "robot", "x": x, "y": y, "frame": "self"}
            for x, y in places
            if math.hypot(x, y) < lidar["range_m"]
        ]

    async def _obey(self, device):
        async for message in device.messages(f"robots/{self.name}/speed"):
            self.limit = float(message.payload)
