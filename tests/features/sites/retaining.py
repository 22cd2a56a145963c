"""A broker where sites meet, as operators see it: in memory, and with random delays."""

import asyncio
import contextlib
from random import Random

from flockmq_broker.topics.topic_names import topic_matcher

SITES = ("east", "north", "south")


class Broker:
    """Keeps the last retained value of each topic, and passes messages on in one order."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.retained = {f"flock/v1/{site}/summary": b"{}" for site in SITES}
        self.heard = []
        """What a site that is connected all the time gets."""
        self.clients = []


class Message:
    def __init__(self, topic, payload):
        self.topic, self.payload = topic, payload


class Client:
    """One operator's connection. Each step takes a random number of turns."""

    def __init__(self, broker):
        self._broker = broker
        self._filters = []
        self._arrived = asyncio.Queue()
        broker.clients.append(self)

    @property
    def messages(self):
        return self

    def __aiter__(self):
        return self

    async def __anext__(self):
        return await self._arrived.get()

    async def _delay(self):
        for _ in range(self._broker.random.randrange(8)):
            await asyncio.sleep(0)

    async def subscribe(self, *filters):
        await self._delay()
        for each in filters:
            self._filters.append(topic_matcher(each))
            for topic, payload in self._broker.retained.items():
                if self._filters[-1](topic):
                    self._arrived.put_nowait(Message(topic, payload))

    async def publish(self, topic, payload, *, retained=False, timeout_s=None):
        await self._delay()
        if retained:
            self._broker.retained[topic] = payload
            self._broker.heard.append((topic, payload))
            if not payload:
                del self._broker.retained[topic]
        for client in self._broker.clients:
            if any(matches(topic) for matches in client._filters):
                client._arrived.put_nowait(Message(topic, payload))
        await self._delay()


class Access:
    """How an operator reaches the broker."""

    def __init__(self, broker, identity, client=Client):
        self.identity = identity
        self._broker, self._client = broker, client

    @contextlib.asynccontextmanager
    async def connect(self):
        yield self._client(self._broker)
