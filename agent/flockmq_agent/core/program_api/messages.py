"""Messages of a node as async iterators, and a node's will."""

from __future__ import annotations

import asyncio
from collections import deque
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Self, TypeAlias

from flockmq_broker.base.values.payload import json_value
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from types import TracebackType

    from flockmq_broker.base.values.payload import Payload
    from flockmq_broker.mesh.retained.retained_map import Version

__all__ = ["Message", "MessageStream", "QoS", "Will"]

MESSAGES_MAX: Final = 10_000
"""Messages that wait for a slow reader: as many as the embedded broker keeps for a slow subscriber."""
BYTES_MAX: Final = 8 * 1024 * 1024
"""Payload bytes that wait for a slow reader; the same."""


QoS: TypeAlias = Literal[0, 1, 2]


class Message(NamedTuple):
    """One message from the mesh."""

    topic: str
    payload: bytes
    qos: QoS
    """The QoS that it was published with: 0, 1 or 2."""
    retained: bool
    """True for a retained value that was there before the stream began."""
    origin: str
    """The device that published it."""

    @property
    def retain(self) -> bool:
        """The same as `retained`, by the name that paho has."""
        return self.retained

    def json(self) -> Any:
        """Return the payload's value.

        Raises:
            ValueError: The payload is no JSON.
        """
        return json_value(self.payload, f"the payload on {self.topic}")

    def __enter__(self) -> Self:
        """Begin to work on a message of a work queue, which is done at the end of the `with` or `async with` block.

        If an exception leaves the block, the message goes back to the queue.
        """
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        """Do nothing for messages that are not of a work queue."""

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self.__exit__(kind, error, at)


class _WillFields(NamedTuple):
    topic: str
    payload: Payload
    qos: QoS = 0
    retained: bool = False


class Will(_WillFields):
    """A message that is published if a node's program dies: see `Node`.

    Args:
        topic: A topic name.
        payload: As `Node.publish` takes it; at most 16 KiB.
        qos: 0, 1 or 2.
        retained: The same as `retain`, from earlier releases.
        retain: Whether it replaces the topic's retained value.
    """

    __slots__ = ()

    def __new__(
        cls,
        topic: str,
        payload: Payload,
        qos: QoS = 0,
        retained: bool = False,  # noqa: FBT001, FBT002 - by position in release 0.3.0
        *,
        retain: bool = False,
    ) -> Self:
        """Create it."""
        return super().__new__(cls, topic, payload, qos, retain or retained)


class MessageStream:
    """Messages whose topics match a filter: first the retained values, then each message as it arrives.

    `Node.messages` returns it; read it with `async for`. It ends when it is closed, when its `async with` block ends,
    when the node stops, or when the program drops it. For a slow program it keeps 10,000 messages or 8 MiB, and then
    drops the oldest.

    Args:
        topic_filter: An MQTT topic filter; it has been checked.
        retained: The retained values that match.
        versions: The version of each of them, by topic.
    """

    topic_filter: str
    dropped: int
    """Messages that were dropped because the program read too slowly."""

    def __init__(
        self,
        topic_filter: str,
        retained: Iterable[Message],
        versions: Mapping[str, Version] = MappingProxyType({}),
    ) -> None:
        self.topic_filter = topic_filter
        self.dropped = 0
        self._matches = topic_matcher(topic_filter)
        self._retained = deque(retained)
        """They are bounded by the fleet's retained topics, and are never dropped."""
        self._versions = dict(versions)
        """Of the retained values from before, until a live one arrives."""
        self._waiting: deque[Message] = deque()
        self._waiting_bytes = 0
        self._arrived = asyncio.Event()
        self._closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if self._retained:
            return self._retained.popleft()
        while not self._waiting:
            if self._closed:
                raise StopAsyncIteration
            self._arrived.clear()
            await self._arrived.wait()
        return self._pop()

    def close(self) -> None:
        """End the stream. Messages that wait are dropped."""
        self._closed = True
        self._retained.clear()
        self._waiting.clear()
        self._arrived.set()

    def offer(self, message: Message, version: Version | None = None) -> None:
        """Add a message if its topic matches. The node calls this.

        Args:
            message: The message.
            version: That of a retained value. If it is not newer than the one with which the stream began, it was
                published before, in the same turn, and is left out.
        """
        if self._closed or not self._matches(message.topic):
            return
        if version is not None and message.topic in self._versions:
            if version <= self._versions[message.topic]:
                return
            del self._versions[message.topic]
        elif message.retained and not message.payload:
            return  # an earlier deletion of a value that the program has not had
        if version is not None and message.retained:
            self._versions[message.topic] = version
        self._add(message)

    def _add(self, message: Message) -> None:
        self._waiting.append(message)
        self._waiting_bytes += len(message.payload)
        while len(self._waiting) > MESSAGES_MAX or self._waiting_bytes > BYTES_MAX:
            self._pop()
            self.dropped += 1
        self._arrived.set()

    def _pop(self) -> Message:
        message = self._waiting.popleft()
        self._waiting_bytes -= len(message.payload)
        return message
