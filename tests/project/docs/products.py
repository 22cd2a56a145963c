"""The files in deploy/recipes, and imitations of their sensors. Each is a program that sees one person, or None."""

import asyncio
import json
import math
import time
from itertools import count

from tests.support.paths import ROOT

RECIPES = ROOT / "deploy" / "recipes"
VEHICLE, FRIGATE, RADAR, TAGS = "vda5050", "frigate", "ld2450", "uwb-tags"


def recipe(name):
    return (RECIPES / f"{name}.toml").read_text()


def _pixel(x, y, z):
    """Project a point into the recipe's camera, which hangs 3 m above (0, 2) and looks along x."""
    cos, sin = math.cos(math.radians(32.5)), math.sin(math.radians(32.5))
    scale = 820 / (x * cos + (3 - z) * sin)
    return round(640 + scale * (2 - y)), round(360 + scale * ((3 - z) * cos - x * sin))


def _event(kind, place, camera="door"):
    (middle, bottom), (_, top) = _pixel(*place, 0), _pixel(*place, 1.7)
    box = [middle - 50, top, middle + 50, bottom]
    after = {"id": f"1607123955.475377-{camera}", "camera": camera, "label": "person", "box": box}
    return json.dumps({"type": kind, "before": after, "after": after})


def frigate(where, fps=lambda: 5.0):
    async def program(device):
        await device.publish("frigate/available", "online", retain=True)
        await device.publish("frigate/events", _event("new", (4, 1), "yard"))
        told, told_at = None, 0
        for frame in count():
            place = where()
            if frame % 75 == 0:
                door = {"camera_fps": fps(), "detection_enabled": True}
                await device.publish("frigate/stats", json.dumps({"cameras": {"door": door}}))
            if place and (not told or math.dist(told, place) > 0.6 or frame - told_at > 300):
                await device.publish("frigate/events", _event("update" if told else "new", place))
                told, told_at = place, frame
            elif told and not place:
                await device.publish("frigate/events", _event("end", told))
                told = None
            await asyncio.sleep(0.2)

    return program


def radar(where):
    async def program(device):
        await device.publish("radar/status", "online", retain=True)
        told = {}
        for second in count():
            values = {f"target-{n}_{axis}": "nan" for n in (1, 2, 3) for axis in "xy"}
            values["uptime"] = second // 2 * 2
            if place := where():
                values["target-1_x"] = round((1.5 - place[1]) * 1000)
                values["target-1_y"] = round((place[0] - 2) * 1000)
            for name, value in values.items():
                if told.get(name) != value:
                    await device.publish(f"radar/sensor/{name}/state", str(value), retain=True)
            told = values
            await asyncio.sleep(1)

    return program


def tag(where, name="7241"):
    async def program(device):
        while True:
            message = {"tagId": name, "timestamp": time.time(), "success": False, "data": {}}
            if place := where():
                at = {"x": round((place[0] - 1) * 1000), "y": round((place[1] - 0.5) * 1000)}
                message |= {"success": True, "data": {"coordinates": at}}
            await device.publish("tags", json.dumps([message]))
            await asyncio.sleep(0.2)

    return program


def collected(device, topic):
    """Return a list that receives each JSON payload on a topic."""
    found = []
    device.node.subscribe(
        lambda batch: found.extend(
            json.loads(each.payload) for each in batch if each.topic == topic
        )
    )
    return found
