"""A survey boat's agent. It sails north at the speed that the model gives, sounds the depth, and reports buoys."""

import asyncio
import json
import random
import sys
from itertools import count

import aiomqtt

BOAT, PORT = sys.argv[1], int(sys.argv[2])
BUOYS = {"Red_1": (53.5403, 9.9806), "Grün_2": (53.5409, 9.9804)}


async def main() -> None:
    """Survey one lane of the harbour, again and again."""
    north_m, lane, speed = 0.0, int(BOAT[-1]), 0.0
    async with aiomqtt.Client("127.0.0.1", PORT) as mqtt:

        async def send(topic: str, **fields: object) -> None:
            await mqtt.publish(topic, json.dumps(fields))

        await mqtt.subscribe(f"flock/v1/home/inference/{BOAT}/steer")
        await mqtt.subscribe("local/flockmq/refused")  # aiomqtt raises no error for a refusal
        for step in count():
            north_m = (north_m + speed) % 100
            lat, lon = 53.54 + north_m / 111_300, 9.98 + lane * 0.0003
            await send("local/flockmq/agent/Skipper/heartbeat", lane=lane)
            await send(f"flock/v1/home/sensor/{BOAT}/pose", lat=lat, lon=lon, compass_deg=0)
            await send(f"flock/v1/home/sensor/{BOAT}/battery", percent=100 - 10 * lane, id=step)
            cell = f"{lane},{north_m // 10:.0f}"
            await send(f"local/flockmq/table/cells/{cell}/put", depth_m=8 + lane)
            for name, (lat, lon) in BUOYS.items():
                seen = {"kind": "buoy", "lat": lat + random.gauss(0, 1e-5), "lon": lon}
                await send(f"local/flockmq/obstacle/{name}/report", **seen, radius_m=2, shared=True)
            await asyncio.sleep(1)
            for _ in range(len(mqtt.messages)):
                message = await anext(mqtt.messages)
                if message.topic.matches("local/flockmq/refused"):
                    print("refused:", message.payload.decode(), flush=True)
                else:
                    speed = json.loads(message.payload)["outputs"]["speed"][0][0]


asyncio.run(main())
