"""A rover's agent. It drives in a circle at the speed that the model gives, and reports the rocks that it passes.

`agent.py r1 1883` connects to the device's amqtt at that port. Without a port, it takes the socket that Compose shares.
"""

import asyncio
import json
import math
import sys

import aiomqtt

ROVER = sys.argv[1]
ROCKS = {"a": (7.5, 0), "b": (-2, 4), "c": (-3, -7)}


async def step(mqtt: aiomqtt.Client, x: float, y: float, heading: float) -> float:
    """Tell the device what the rover knows, and return the model's newest speed."""
    await mqtt.publish("local/flockmq/agent/driver/heartbeat")
    pose = json.dumps({"x_m": x, "y_m": y, "heading_rad": heading % math.tau})
    await mqtt.publish(f"flock/v1/swarm/sensor/{ROVER}/pose", pose)
    for name, (x_m, y_m) in ROCKS.items():
        if math.dist((x, y), (x_m, y_m)) < 3:
            rock = json.dumps({"kind": "rock", "x_m": x_m, "y_m": y_m, "ttl_s": 60, "shared": True})
            await mqtt.publish(f"local/flockmq/obstacle/{name}/report", rock)
            once = json.dumps({"amount": 1, "id": name})  # a repeated id counts once
            await mqtt.publish("local/flockmq/count/sightings/add", once, qos=1)
    await asyncio.sleep(0.5)
    results = [await anext(mqtt.messages) for _ in range(len(mqtt.messages))]
    return json.loads(results[-1].payload)["outputs"]["speed"][0][0] if results else 0


def client() -> aiomqtt.Client:
    """Return a client of the rover's own device."""
    name = f"driver-{ROVER}"
    if len(sys.argv) > 2:
        return aiomqtt.Client("127.0.0.1", int(sys.argv[2]), identifier=name)
    return aiomqtt.Client(f"/run/amqtt/{ROVER}", transport="unix", identifier=name)


async def last_angle(mqtt: aiomqtt.Client) -> float:
    """Return the rover's place on its circle. After a restart, the device still has its last pose."""
    await mqtt.subscribe(topic := f"flock/v1/swarm/sensor/{ROVER}/pose")
    await asyncio.sleep(0.2)
    await mqtt.unsubscribe(topic)
    poses = [json.loads((await anext(mqtt.messages)).payload) for _ in range(len(mqtt.messages))]
    return math.atan2(poses[-1]["y_m"], poses[-1]["x_m"]) if poses else 1.25 * int(ROVER[1:])


async def main() -> None:
    """Drive, and connect again whenever the device has restarted."""
    while True:
        try:
            async with client() as mqtt:
                angle = await last_angle(mqtt)
                await mqtt.subscribe(f"flock/v1/swarm/inference/{ROVER}/drive")
                while True:
                    x, y = 6 * math.cos(angle), 6 * math.sin(angle)
                    angle += await step(mqtt, x, y, heading=angle + math.pi / 2) / 12
        except aiomqtt.MqttError as error:
            print(f"waiting for the device: {error}")
            await asyncio.sleep(1)


asyncio.run(main())
