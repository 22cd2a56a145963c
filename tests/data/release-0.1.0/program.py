"""A program written for release 0.1.0. It prints the same with every later release."""

import asyncio
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from agent.messages import Obstacle, encode
from agent.world import Applied, Outcome, World
from broker.calls import Calls
from broker.commits import Durability
from broker.errors import CallFailed, FlockmqError, Refused
from broker.link import Neighbour
from broker.node import Delivered, Node
from broker.store import Store
from examples.parking_sensor import make as make_sensor


class Message:
    """An `Applied` of its own."""

    origin, rank, rebuild = "lot-2", 0, False
    topic = "flock/v1/town/obstacle/lot-2/crate"

    def __init__(self, payload, clock):
        self.payload, self.clock = payload, clock


async def node_story(folder):
    kitchen = Node("kitchen", Store(folder / "kitchen"), port=0, durability=Durability.PROCESS)
    await kitchen.start()
    near = Neighbour("kitchen", "127.0.0.1", kitchen.port)
    cellar = Node("cellar", Store(folder / "cellar"), port=0, neighbours=[near], seed=1)
    heard = asyncio.Queue()
    cellar.subscribe(lambda batch: [heard.put_nowait(m) for m in batch if m.topic == "home/lamp"])
    await cellar.start()
    await cellar.publish("home/lamp", b"off", qos=1, retained=True)
    await kitchen.publish("home/lamp", b"on", qos=1, retained=True)
    message = await heard.get()
    while message.payload != b"on":
        message = await heard.get()
    assert isinstance(message, Delivered)
    print(message.origin, message.topic, message.payload, message.qos, message.retained)
    calls, asked = Calls(kitchen, "town"), Calls(cellar, "town")
    calls.serve("double", lambda request: b'"%s"' % request.payload)
    print(await asked.call("kitchen", "double", b"21", deadline_ms=5_000))
    try:
        await asked.call("kitchen", "halve", b"42")
    except CallFailed as error:
        print(isinstance(error, FlockmqError), issubclass(Refused, FlockmqError))
    print(cellar.statistics().closed_links, cellar.retained_value("home/lamp"))
    await asked.close()
    await calls.close()
    await cellar.stop()
    await kitchen.stop()


def world_story():
    world, clock = World("town", "lot-1"), time.time_ns() // 1_000_000 << 16
    event = Obstacle(
        kind="crate",
        state="present",
        approach="n",
        distance_m=2.5,
        version=1,
        at_ms=clock >> 16,
        ttl_ms=60_000,
    )
    message: Applied = Message(encode(event), clock)
    print(world.apply(message, time.monotonic_ns()) is Outcome.APPLIED)
    print([seen.event.kind for seen in world.snapshot().obstacles.values()])
    print(world.expire(clock + (120_000 << 16)))


async def sensor_story():
    sensor = make_sensor("lot-1", {"period_s": 0.01})
    async for observation in sensor.observations():
        print(observation.reading.standing, [s.kind for s in observation.sightings], sensor.ttl_ms)
        break


with TemporaryDirectory() as name:
    asyncio.run(node_story(Path(name)))
world_story()
asyncio.run(sensor_story())
