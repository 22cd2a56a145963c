"""A sprayer's agent, written the usual way: `asyncio.run` handles Ctrl-C, and a `finally` stops the pump.

It answers each result on the topic `pump`, and blocks when it gets a message on `hang`.
"""

import asyncio
import json
import os
import sys
import time
from pathlib import Path

import aiomqtt

NAME, PORT = sys.argv[1:]


async def report(mqtt):
    while True:
        await mqtt.publish("local/flockmq/agent/sprayer/heartbeat")
        await mqtt.publish(f"flock/v1/orchard/sensor/{NAME}/tree", '{"distance_m": 5}')
        await asyncio.sleep(0.5)


async def spray(mqtt):
    try:
        async for message in mqtt.messages:
            if message.topic.matches("hang"):
                time.sleep(3600)  # noqa: ASYNC251 - like a serial port that never answers
            elif not message.retain:
                await mqtt.publish("pump", json.dumps({"process": os.getpid()}))
    finally:
        print(f"process {os.getpid()} has stopped the pump")


async def main():
    async with aiomqtt.Client("127.0.0.1", int(PORT)) as mqtt:
        await mqtt.subscribe([("hang", 0), (f"flock/v1/orchard/inference/{NAME}/+", 0)])
        await asyncio.gather(report(mqtt), spray(mqtt))


for folder in Path.home(), Path.cwd():
    (folder / "last-start").write_text(time.ctime())
if (request := Path.home() / "block-once").exists():
    request.unlink()
    time.sleep(3600)
asyncio.run(main())
