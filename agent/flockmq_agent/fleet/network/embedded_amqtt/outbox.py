"""`Outbox`: the bounded queue of one of amqtt's sessions. amqtt itself would start a task for each waiting message."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.node import BUFFER_BYTES, MessageBuffer

if TYPE_CHECKING:
    from collections.abc import Callable

    from amqtt.mqtt.protocol.broker_handler import BrokerProtocolHandler

    from flockmq_broker.api.node import Message

__all__ = ["Outbox"]

_WINDOW: Final = 100
"""Unacknowledged messages. amqtt waits five seconds for each, so a client may take 50 ms for a message."""
_WINDOW_BYTES: Final = BUFFER_BYTES // 8
_LAG_BYTES: Final = BUFFER_BYTES
"""A client with more messages at QoS 1 and 2 lags, and others wait for it as long as it makes progress. Below 4 MB a
second, a hung client is known as such before it lags."""
_PROGRESS_BYTES: Final = 128 * 1024
_PROGRESS_S: Final = 2.0
"""Progress is this much in this time: 200 small messages a second. A slower client delays nobody, and is closed."""
_BYTES_MAX: Final = 5 * BUFFER_BYTES // 2
"""The most at QoS 1 and 2. Beyond `_LAG_BYTES`, it has room for all that the node has buffered."""


class Outbox:
    """The messages that wait for one session, while its client is connected or away."""

    def __init__(self) -> None:
        self.is_connected = False
        self._buffer = MessageBuffer()
        self._in_flight: dict[asyncio.Task[None], Message] = {}
        self._in_flight_bytes = 0
        self._is_held = False
        self._changed = asyncio.Event()
        self._progress_s = 0.0
        self._progress_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The memory of the waiting messages."""
        return self._buffer.reliable_bytes + self._buffer.qos0_bytes

    @property
    def is_lagging(self) -> bool:
        """Whether senders at QoS 1 and 2 should wait for the client."""
        is_behind = self._buffer.reliable_bytes > _LAG_BYTES and self.is_connected
        return is_behind and time.monotonic() < self._progress_s + _PROGRESS_S

    @property
    def is_full(self) -> bool:
        """Whether further messages at QoS 1 and 2 displace older ones."""
        return self._buffer.reliable_bytes > _BYTES_MAX

    def add(self, message: Message) -> None:
        """Append a message."""
        if not (self._in_flight or self._buffer):
            self._progress_s = time.monotonic()
        self._buffer.add(message)
        self._changed.set()

    def drop_older_half(self) -> int:
        """Make room, and return how many messages at QoS 1 and 2 are lost."""
        lost, keep_bytes = 0, self.size_bytes // 2
        while self.size_bytes > keep_bytes and (message := self._buffer.pop()) is not None:
            lost += message.qos > 0
        return lost

    def hold(self, *, is_held: bool) -> None:
        """Send nothing for now, or go on."""
        self._is_held = is_held
        self._changed.set()

    async def send_forever(
        self,
        handler: BrokerProtocolHandler,
        heard_s: Callable[[], float],
        is_exclusive: Callable[[str], bool],
    ) -> None:
        """Send in order until cancelled. Then keep what the client has not acknowledged, and drop QoS 0.

        Args:
            handler: amqtt's handler of the connection.
            heard_s: Returns when the client last sent anything.
            is_exclusive: Returns whether a topic belongs to a command. That may change while a message waits.
        """
        has_begun = True  # whether the newest task has written its message, or waits for the socket
        try:
            while True:
                is_open = len(self._in_flight) < _WINDOW and self._in_flight_bytes < _WINDOW_BYTES
                message = self._buffer.pop() if is_open and not self._is_held else None
                if message is None:
                    self._changed.clear()
                    await self._changed.wait()
                elif not message.is_command and is_exclusive(message.topic):
                    continue
                elif message.qos:
                    task = asyncio.create_task(self._send_reliably(handler, message, heard_s))
                    self._in_flight[task], has_begun = message, False
                    self._in_flight_bytes += message.size_bytes
                else:
                    if not has_begun:
                        await asyncio.sleep(0)
                        has_begun = True
                    await handler.mqtt_publish(message.topic, message.payload, 0, message.retained)
        finally:
            left = [*self._in_flight.values(), *iter(self._buffer.pop, None)]
            for task in self._in_flight:
                task.cancel()
            self._in_flight, self._in_flight_bytes, self._is_held = {}, 0, False
            for each in left:
                if each.qos:
                    self._buffer.add(each)

    async def _send_reliably(
        self, handler: BrokerProtocolHandler, message: Message, heard_s: Callable[[], float]
    ) -> None:
        task = asyncio.current_task()
        try:
            await handler.mqtt_publish(*message[:4])
        except (
            TimeoutError
        ):  # amqtt has forgotten the message, which a client that is alive will still read
            before_s = heard_s()
            while heard_s() == before_s:  # noqa: ASYNC110 - rare, and an event would cost each read
                await asyncio.sleep(1)
        if task in self._in_flight:
            del self._in_flight[task]
            self._in_flight_bytes -= message.size_bytes
            self._progress_bytes += message.size_bytes
            if self._progress_bytes >= _PROGRESS_BYTES:
                self._progress_s, self._progress_bytes = time.monotonic(), 0
            self._changed.set()
