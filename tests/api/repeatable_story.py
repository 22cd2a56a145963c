"""A story of devices, a node and an MQTT client under faults."""

import asyncio
import sys
import time
import uuid

import aiomqtt

from flockmq.testing import LocalFleet, run

RULE = {
    "name": "gas",
    "when": "sensor/+/+/ppm",
    "above": 100,
    "publish": [{"topic": "fan", "on": "ON", "off": "OFF"}],
}
DEVICES = "gate", "hall", "yard"


async def story(pause_s=12):
    """Return each message that anybody has got, with its receiver, time and payload."""
    heard = []

    def listener(name):
        async def listen(member):
            async for message in member.messages("#"):
                heard.append((name, time.monotonic_ns(), message.topic, message.payload))  # noqa: PERF401 - it never ends

        return listen

    ring = [("desk", "gate"), ("gate", "hall"), ("hall", "yard"), ("yard", "desk")]
    async with LocalFleet("desk", links=ring) as fleet:
        for name in DEVICES:
            await fleet.add_device({"device": name, "rule": [RULE]})
        for name in ("desk", *DEVICES):
            fleet.run(name, listener(name))
        fleet.cut("hall", "yard")
        for name in DEVICES:
            device = fleet.device(name)
            await device.publish(f"flock/v1/home/sensor/{name}/air", {"ppm": 200})
            await device.publish(f"orders/{uuid.uuid4()}", name, qos=1, retain=True)
        await asyncio.sleep(pause_s)
        await fleet.heal()
        async with aiomqtt.Client("127.0.0.1", fleet["desk"].port) as client:
            await client.publish("door", "open", qos=1, retain=True)
        await fleet.restart("gate")
        await fleet.kill("yard")
        await asyncio.sleep(pause_s)
    return heard


def main():
    sys.stdout.writelines(f"{each}\n" for each in run(story()))
