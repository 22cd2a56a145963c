"""Loads a broker with many publishers at QoS 1, each with a topic and a subscriber of its own.

The clients are raw sockets in one process, because a hundred clients of a library would cost more than the broker. Like
paho and libmosquitto by default, a publisher leaves at most UNACKNOWLEDGED_MAX messages unacknowledged.
"""

from __future__ import annotations

import selectors
import time
from typing import Any, Final

from bench.brokers.packet_table import Received, publishes
from bench.brokers.raw_client import STALLED_S, RawClient
from bench.common.processes import BenchFailed
from bench.common.role import BenchRole

__all__ = ["ClientPairs"]

UNACKNOWLEDGED_MAX: Final = 20
PUBACK_BYTES: Final = 4
READ_BYTES: Final = 16_384
"""More than the messages that a publisher may have under way."""


class _Pair:
    """A publisher and its subscriber."""

    def __init__(self, port: int, number: int) -> None:
        self._topic = f"pairs/{number:06}"
        self.publisher = RawClient(port, f"publisher-{number}")
        self.subscriber = RawClient(port, f"subscriber-{number}")
        self.subscriber.subscribe([self._topic], 1)

    def prepare(self, count: int) -> None:
        """Make the messages of the next window."""
        self._table = publishes([self._topic], 1, count)
        self.received = Received(self._table, 1)
        self._sent = self._acknowledged_bytes = 0

    @property
    def is_done(self) -> bool:
        """Whether all messages of the window were acknowledged and have arrived."""
        acknowledged = self._acknowledged_bytes // PUBACK_BYTES
        return min(acknowledged, self.received.count) >= len(self._table)

    def send(self) -> None:
        """Send as many messages as the acknowledgements allow."""
        upto = self._acknowledged_bytes // PUBACK_BYTES + UNACKNOWLEDGED_MAX
        self.publisher.raw.sendall(self._table[self._sent : upto].tobytes())
        self._sent = upto

    def read(self, client: RawClient) -> None:
        """Handle what has arrived at one of the two clients."""
        data = client.raw.recv(READ_BYTES)
        if not data:
            raise BenchFailed("the broker closed a connection")
        if client is self.publisher:
            self._acknowledged_bytes += len(data)
            self.send()
        else:
            client.raw.sendall(self.received.add(data))


class ClientPairs(BenchRole):
    """The clients of one broker."""

    async def open(self, *, port: int, publishers: int) -> None:
        """Connect the clients."""
        self._pairs = [_Pair(port, number) for number in range(publishers)]
        self._selector = selectors.DefaultSelector()
        for pair in self._pairs:
            for client in (pair.publisher, pair.subscriber):
                self._selector.register(client.raw, selectors.EVENT_READ, (pair, client))

    async def full_speed(self, *, count: int) -> dict[str, Any]:
        """Publish `count` messages in all; return the seconds to the last arrival, and what went wrong."""
        each = count // len(self._pairs)
        for pair in self._pairs:
            pair.prepare(each)
        started_s = time.perf_counter()
        for pair in self._pairs:
            pair.send()
        waiting = set(self._pairs)
        while waiting and (events := self._selector.select(STALLED_S)):
            for key, _ in events:
                pair, client = key.data
                pair.read(client)
                if pair.is_done:
                    waiting.discard(pair)
        taken_s = time.perf_counter() - started_s
        problems = {problem for pair in self._pairs if (problem := pair.received.problem(each))}
        if waiting:
            problems.add(f"{len(waiting)} publishers did not finish")
        return {"taken_s": taken_s, "problem": "; ".join(sorted(problems)) or None}

    async def close(self) -> None:
        """Close the clients."""
        for key in self._selector.get_map().values():
            _, client = key.data
            client.raw.close()
        self._selector.close()
