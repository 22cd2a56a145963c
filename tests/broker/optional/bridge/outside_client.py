"""A client of a foreign broker, outside the mesh, that records what it receives."""

import asyncio
import contextlib
from collections import Counter

import aiomqtt

from tests.support.waiting import DEADLINE_S


class OutsideClient:
    """Records topic, payload and RETAIN flag of each message that it receives."""

    def __init__(self, client):
        self.client = client
        self.received = []

    @property
    def counts(self):
        return Counter((topic, payload) for topic, payload, _ in self.received)

    async def listen(self):
        with contextlib.suppress(aiomqtt.MqttError):
            async for message in self.client.messages:
                self.received.append((str(message.topic), message.payload, message.retain))

    async def publish(self, topic, payload, *, retain=False):
        await self.client.publish(topic, payload, 1, retain)


@contextlib.asynccontextmanager
async def outside_client(broker):
    async with aiomqtt.Client("127.0.0.1", broker.port, timeout=DEADLINE_S) as connected:
        client = OutsideClient(connected)
        # A wildcard for all topics would include nats-server's internal ones.
        await connected.subscribe(
            [(f"{name}/#", 1) for name in ("in", "out", "both", "elsewhere", "local")]
        )
        task = asyncio.create_task(client.listen())
        try:
            yield client
        finally:
            task.cancel()


def expected(topic, count, start=0):
    return {(topic, b"%d" % number): 1 for number in range(start, start + count)}
