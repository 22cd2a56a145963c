"""A rover's agent. It drives in a circle at the speed that the model gives, and reports the rocks that it passes.

`agent.py` connects to its device at port 1883, and asks it for the rover's name and site. Where several rovers share a
machine, `agent.py r1 1901` takes that port, and `agent.py r1` the socket that Compose shares.
"""

import asyncio
import contextlib
import json
import math
import re
import sys
from typing import Any

import aiomqtt

ROCKS = {"a": (7.5, 0), "b": (-2, 4), "c": (-3, -7)}
REFUSED = "local/flockmq/refused"


async def step(mqtt: aiomqtt.Client, pose_topic: str, x: float, y: float, heading: float) -> float:
    """Tell the device what the rover knows, and return the model's newest speed."""
    await mqtt.publish("local/flockmq/agent/driver/heartbeat")
    pose = json.dumps({"x_m": x, "y_m": y, "heading_rad": heading % math.tau})
    await mqtt.publish(pose_topic, pose)  # flock/v1/{site}/sensor/{rover}/pose
    for name, (x_m, y_m) in ROCKS.items():
        if math.dist((x, y), (x_m, y_m)) < 3:
            rock = json.dumps({"kind": "rock", "x_m": x_m, "y_m": y_m, "ttl_s": 60, "shared": True})
            await mqtt.publish(f"local/flockmq/obstacle/{name}/report", rock)
            once = json.dumps({"amount": 1, "id": name})  # a repeated id counts once
            await mqtt.publish("local/flockmq/count/sightings/add", once, qos=1)
    await asyncio.sleep(0.5)
    result = await newest(mqtt)
    return result["outputs"]["speed"][0][0] if result else 0


async def newest(mqtt: aiomqtt.Client) -> Any:
    """Return the newest waiting message, or None. Print the device's refusals, for which aiomqtt raises no error."""
    payload = None
    for _ in range(len(mqtt.messages)):
        message = await anext(mqtt.messages)
        if message.topic.matches(REFUSED):
            print("refused:", message.payload.decode())
        else:
            payload = message.payload
    return json.loads(payload) if payload else None


async def last_value(mqtt: aiomqtt.Client, topic: str) -> Any:
    """Return the value that the device holds for a topic, or None."""
    await mqtt.subscribe(topic)
    await asyncio.sleep(0.2)
    await mqtt.unsubscribe(topic)
    return await newest(mqtt)


def client() -> aiomqtt.Client:
    """Return a client of the rover's own device."""
    match sys.argv[1:]:
        case [name, port]:
            return aiomqtt.Client("127.0.0.1", int(port), identifier=f"driver-{name}")
        case [name]:
            return aiomqtt.Client(
                f"/run/amqtt/{name}", transport="unix", identifier=f"driver-{name}"
            )
    return aiomqtt.Client("127.0.0.1")


def first_angle(rover: str) -> float:
    """Spread the rovers over the circle by the number in their names, or else by their letters."""
    return 1.25 * int(re.sub(r"\D", "", rover)[-6:] or sum(rover.encode()))


async def drive(mqtt: aiomqtt.Client) -> None:
    """Drive until the connection is lost. After a restart, the rover continues from its last pose."""
    device = None
    while not device:
        device = await last_value(mqtt, "local/flockmq/device")
    rover, site = device["device"], device["site"]
    print(f"this is {rover} of site {site}")
    pose_topic = f"flock/v1/{site}/sensor/{rover}/pose"
    pose = await last_value(mqtt, pose_topic)
    angle = math.atan2(pose["y_m"], pose["x_m"]) if pose else first_angle(rover)
    await mqtt.subscribe(REFUSED)
    await mqtt.subscribe(f"flock/v1/{site}/inference/{rover}/drive")
    while True:
        x, y = 6 * math.cos(angle), 6 * math.sin(angle)
        angle += await step(mqtt, pose_topic, x, y, heading=angle + math.pi / 2) / 12


async def main() -> None:
    """Drive, and connect again whenever the device has restarted."""
    while True:
        try:
            async with client() as mqtt:
                await drive(mqtt)
        except aiomqtt.MqttError as error:
            print(f"waiting for the device: {error}")
            await asyncio.sleep(1)


with contextlib.suppress(KeyboardInterrupt):
    asyncio.run(main())
