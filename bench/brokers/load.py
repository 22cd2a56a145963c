"""Loads a broker through raw sockets: publisher and subscribers in one process, without asyncio.

At full speed, at most WINDOW messages are on their way to the slowest subscriber, and as many unacknowledged, so no
queue grows without bound. Everything that arrives is counted and checked for order and duplicates.

Expects a broker on loopback. Messages that are missing after STALLED_S count as lost and are reported.
"""

from __future__ import annotations

import select
import time
from typing import TYPE_CHECKING, Any, Final

from bench.brokers.packet_table import Received, publishes
from bench.brokers.raw_client import READ_BYTES, STALLED_S, RawClient
from bench.common.processes import BenchFailed
from bench.common.role import BenchRole

if TYPE_CHECKING:
    import socket

    from bench.brokers.packet_table import Bytes

__all__ = ["Load"]

WINDOW: Final = 4_096
"""Largest number of messages in flight: 0.6 MB, less than each broker queues for one subscriber."""
CHUNK: Final = 512
"""Messages per write."""
FILTERS_PER_SESSION: Final = 1_000


class Load(BenchRole):
    """The clients of one broker."""

    async def open(self, *, port: int) -> None:
        """Set the port of the broker."""
        self._port = port
        self._idle: list[RawClient] = []
        self._named = 0

    def _client(self) -> RawClient:
        self._named += 1
        return RawClient(self._port, f"load-{self._named}")

    async def subscriptions(self, *, count: int) -> None:
        """Let idle clients subscribe to filters that match none of the published topics."""
        for first in range(0, count, FILTERS_PER_SESSION):
            client = self._client()
            numbers = range(first, min(count, first + FILTERS_PER_SESSION))
            client.subscribe([f"site/{number % 97}/{number}/+" for number in numbers], 0)
            self._idle.append(client)

    async def full_speed(
        self,
        *,
        qos: int,
        count: int,
        subscribers: int = 1,
        topics: int = 1,
    ) -> dict[str, Any]:
        """Publish as fast as possible; return seconds to the last arrival, and what went wrong."""
        names = [f"load/{number:06}" for number in range(topics)]
        table = publishes(names, qos, count)
        publisher, *others = (self._client() for _ in range(subscribers + 1))
        run = _FullSpeedRun(publisher, others, table, qos)
        try:
            taken_s = run.run()
        finally:
            run.close()
        problems = {problem for each in run.received if (problem := each.problem(count))}
        return {"taken_s": taken_s, "problem": "; ".join(sorted(problems)) or None}

    async def close(self) -> None:
        """Close the idle clients."""
        for client in self._idle:
            client.raw.close()


class _FullSpeedRun:
    """One run of a publisher and its subscribers."""

    def __init__(
        self, publisher: RawClient, subscribers: list[RawClient], table: Bytes, qos: int
    ) -> None:
        self._publisher = publisher.raw
        self._subscribers = [each.raw for each in subscribers]
        for each in subscribers:
            each.subscribe(["load/#"], qos)
        self.received = [Received(table, qos) for _ in subscribers]
        self._by_file = dict(
            zip((each.raw.fileno() for each in subscribers), range(len(subscribers)), strict=True)
        )
        self._width = table.shape[1]
        self._count = len(table)
        self._view = memoryview(table.tobytes())
        self._qos = qos
        self._offset = 0
        self._acknowledged_bytes = 0

    def run(self) -> float:
        """Publish everything and wait for it; return the seconds taken."""
        poll = select.epoll()
        for each in (self._publisher, *self._subscribers):
            each.setblocking(False)  # noqa: FBT003 - the socket module's own
            poll.register(each.fileno(), select.EPOLLIN)
        started_s = last_read_s = time.perf_counter()
        waits_to_write = False
        while not self._done():
            blocked = self._send()
            if blocked != waits_to_write:
                waits_to_write = blocked
                mask = select.EPOLLIN | (select.EPOLLOUT if blocked else 0)
                poll.modify(self._publisher.fileno(), mask)
            events = poll.poll(1.0)
            for file, event in events:
                if event & select.EPOLLIN:
                    self._read(file)
                    last_read_s = time.perf_counter()
            if time.perf_counter() - last_read_s > STALLED_S:
                break
        poll.close()
        return time.perf_counter() - started_s

    def _done(self) -> bool:
        whole = all(each.count >= self._count for each in self.received)
        return whole and (not self._qos or self._acknowledged_bytes >= 4 * self._count)

    def _send(self) -> bool:
        """Send what the window allows; return True if the socket is full."""
        arrived = min(each.count for each in self.received)
        if self._qos:
            arrived = min(arrived, self._acknowledged_bytes // 4)
        upto = min(self._count, arrived + WINDOW)
        while self._offset < upto * self._width:
            end = min(upto * self._width, self._offset + CHUNK * self._width)
            try:
                self._offset += self._publisher.send(self._view[self._offset : end])
            except BlockingIOError:
                return True
        return False

    def _read(self, file: int) -> None:
        index = self._by_file.get(file)
        if index is None:
            data = self._publisher.recv(READ_BYTES)
            self._acknowledged_bytes += len(data)
        else:
            data = self._subscribers[index].recv(READ_BYTES)
            answers = self.received[index].add(data)
            if answers:
                _send_all(self._subscribers[index], answers)
        if not data:
            raise BenchFailed("the broker closed a connection")

    def close(self) -> None:
        """Close the sockets."""
        for each in (self._publisher, *self._subscribers):
            each.close()


def _send_all(raw: socket.socket, data: bytes) -> None:
    raw.setblocking(True)  # noqa: FBT003 - the socket module's own
    raw.sendall(data)
    raw.setblocking(False)  # noqa: FBT003 - the socket module's own
