"""Observers for whole devices: a sensor that a test steers, and programs that publish scans."""

import asyncio
import json
import time

from flockmq import Observation
from tests.features.floor_tracker.simulation import SCAN_S


class Eyes:
    """A sensor that reports what `look` returns five times a second: the fields of an observation."""

    ttl_ms = 4_000

    def __init__(self, look):
        self.look = look
        self.hangs = False

    async def observations(self):
        while not self.hangs:
            yield Observation(time.monotonic_ns(), **{"reading": None, **self.look()})
            await asyncio.sleep(SCAN_S)
        await asyncio.Event().wait()


async def send(device, scan, name="lidar"):
    """Publish one scan as a program on the device would, and give it time to arrive everywhere."""
    payload = scan if isinstance(scan, bytes) else json.dumps(scan)
    await device.publish(f"local/flockmq/scan/{name}", payload)
    await asyncio.sleep(SCAN_S)


def scanning(look):
    """Return a program that keeps publishing what `look` returns."""

    async def program(device):
        while True:
            await send(device, look())

    return program


def thing(kind, x, y, **fields):
    return {"kind": kind, "x": x, "y": y, **fields}


def places(device):
    """Return the kind, x and y of the objects that a device knows, in decimetres' precision."""
    objects = device.world.snapshot().objects.values()
    return sorted((each.kind, round(each.x_m, 1), round(each.y_m, 1)) for each in objects)


def problems(device):
    """Return a device's problems as one text."""
    return json.dumps(device.report()["problems"])
