"""Public message types: `Message`, the async iterator `MessageStream`, and a node's `Will`."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Self, TypeAlias

from flockmq_broker.api.runtime import json_value
from flockmq_broker.api.topics import find_obsolete, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from types import TracebackType

    from flockmq_broker.api.node import Version
    from flockmq_broker.api.runtime import Payload

MESSAGES_MAX: Final = 10_000
"""Maximum messages queued for a slow reader; equal to the embedded broker's limit for a slow subscriber."""
BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum payload bytes queued for a slow reader; also equal to the embedded broker's limit."""
SWEEP_S: Final = 1.0
"""How often a full queue is searched for obsolete messages, which takes an estimated 10 ms."""


QoS: TypeAlias = Literal[0, 1, 2]


class Message(NamedTuple):
    """One message from the mesh."""

    topic: str
    payload: bytes
    qos: QoS
    """The QoS with which the message was published: 0, 1 or 2."""
    retained: bool
    """True for a retained value that existed before the stream began."""
    origin: str
    """The device that published the message."""

    @property
    def retain(self) -> bool:
        """An alias of `retained`, for compatibility with paho."""
        return self.retained

    def json(self) -> Any:
        """Return the payload, parsed as JSON.

        Raises:
            ValueError: The payload is not JSON.
        """
        return json_value(self.payload, f"the payload on {self.topic}")

    def __enter__(self) -> Self:
        """Begin processing a work queue message. It counts as done when the `with` or `async with` block ends.

        If the block raises an exception, the message goes back to the queue.
        """
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        """Do nothing, as this message is not from a work queue."""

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
        payload: Any payload that `Node.publish` accepts; at most 16 KiB.
        qos: 0, 1 or 2.
        retain: Whether the will replaces the topic's retained value.
    """

    __slots__ = ()

    def __new__(
        cls,
        topic: str,
        payload: Payload,
        qos: QoS = 0,
        retain: bool = False,  # noqa: FBT001, FBT002 - `copy` and `pickle` pass it by position
    ) -> Self:
        """Create the will."""
        return super().__new__(cls, topic, payload, qos, retain)


class MessageStream:
    """Messages whose topics match a filter: first the retained values, then each message as it arrives.

    `Node.messages` returns the stream; read it with `async for`. It ends when it is closed, when its `async with` block
    ends, when the node stops, or when the program drops its last reference. If the program reads too slowly, the stream
    queues up to 10,000 messages or 8 MiB, and then drops the oldest. A `[[command]]` that expires in the queue is
    skipped.

    Args:
        topic_filter: A validated MQTT topic filter.
        retained: The retained values that match.
        versions: The version of each retained value, by topic.
    """

    topic_filter: str
    dropped: int
    """The number of messages dropped because the program read too slowly."""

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
        """Unread initial retained values. They are never dropped, as the fleet's retained topics are bounded."""
        self._versions = dict(versions)
        """The version of each retained value already returned, by topic, until a newer live value arrives."""
        self._waiting: deque[tuple[Message, int, float]] = deque()
        """Unread messages, each with the monotonic times at which it expires, or 0, and at which it arrived."""
        self._waiting_bytes = 0
        self._next_sweep_s = 0.0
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
        while True:
            while self._waiting:
                message, ends_ns, _ = self._pop()
                if not ends_ns or time.monotonic_ns() < ends_ns:
                    return message
            if self._closed:
                raise StopAsyncIteration
            self._arrived.clear()
            await self._arrived.wait()

    def close(self) -> None:
        """End the stream and drop any queued messages."""
        self._closed = True
        self._retained.clear()
        self._waiting.clear()
        self._arrived.set()

    def reads(self, topic: str) -> bool:
        """Return whether the stream is open and its filter matches a topic. The node calls this method."""
        return not self._closed and bool(self._matches(topic))

    def offer(self, message: Message, version: Version | None = None, ends_ns: int = 0) -> None:
        """Queue a message if its topic matches. The node calls this method.

        Args:
            message: The message.
            version: The version of a retained value. A value that is not newer than the stream's initial one was
                published earlier in the same turn, and is skipped.
            ends_ns: When a leased message expires; 0 for any other.
        """
        if self._closed or not self._matches(message.topic):
            return
        if version is not None and message.topic in self._versions:
            if version <= self._versions[message.topic]:
                return
            del self._versions[message.topic]
        elif message.retained and not message.payload:
            return  # an old deletion of a value that the program never received
        if version is not None and message.retained:
            self._versions[message.topic] = version
        self._add(message, ends_ns)

    def _add(self, message: Message, ends_ns: int = 0) -> None:
        now_s = time.monotonic()
        self._waiting.append((message, ends_ns, now_s))
        self._waiting_bytes += len(message.payload)
        while len(self._waiting) > MESSAGES_MAX or self._waiting_bytes > BYTES_MAX:
            if now_s >= self._next_sweep_s:
                self._next_sweep_s = now_s + SWEEP_S
                self._drop_obsolete(now_s)
            else:
                self._pop()
                self.dropped += 1
        self._arrived.set()

    def _drop_obsolete(self, now_s: float) -> None:
        """Drop those of flockmq's own messages that have expired or are superseded."""
        queue = [(queued.topic, queued.payload, now_s - at_s) for queued, _, at_s in self._waiting]
        if obsolete := find_obsolete(queue):
            self._waiting = deque(
                entry for at, entry in enumerate(self._waiting) if at not in obsolete
            )
            self._waiting_bytes -= sum(len(queue[at][1]) for at in obsolete)
            self.dropped += len(obsolete)

    def _pop(self) -> tuple[Message, int, float]:
        waiting = self._waiting.popleft()
        self._waiting_bytes -= len(waiting[0].payload)
        return waiting
