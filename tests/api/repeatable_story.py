"""A story of devices, a node and an MQTT client under faults."""

import asyncio
import sys
import time
import uuid

from flockmq.testing import LocalFleet, run

RULE = {
    "name": "gas",
    "when": "sensor/+/+/ppm",
    "above": 100,
    "publish": [{"topic": "fan", "on": "ON", "off": "OFF"}],
}
DEVICES = "gate", "hall", "yard"
CONNECT = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01c"
PUBLISH = b"\x33\x0c\x00\x04door\x00\x01open"
"""Retained, at QoS 1."""


async def open_door(port):
    """Publish as an MQTT client. aiomqtt would connect in a thread, whose speed depends on the machine's load."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for packet in (CONNECT, PUBLISH):
        writer.write(packet)
        await reader.readexactly(4)
    writer.close()
    await writer.wait_closed()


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
        await open_door(fleet["desk"].port)
        await fleet.restart("gate")
        await fleet.kill("yard")
        await asyncio.sleep(pause_s)
    return heard


def main():
    sys.stdout.writelines(f"{each}\n" for each in run(story()))
