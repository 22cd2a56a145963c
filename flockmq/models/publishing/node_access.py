"""In-process `FleetAccess`, through which a device publishes versions itself, without a network connection."""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.models.limits import CONNECTION_MESSAGES_MAX
from flockmq_broker.api.errors import PublishForbidden, Refused, StoreFailed
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from flockmq_agent.core.parts.base import CurrentValues
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered

PUBLISH_S: Final = 5.0
"""Default timeout of a publish. A stopping device waits for the publish, and systemd kills the device after 15 s."""


class _Received(NamedTuple):
    topic: str
    payload: bytes


class NodeAccess:
    """Connects an operator's code to the device that it runs in.

    Args:
        node: The device's node.
        identity: The operator's identity folder; None if all documents are already signed.
        current: Returns the values that the device makes for a new subscriber, given a filter.
    """

    def __init__(
        self,
        node: BrokerNode,
        identity: Path | None,
        current: Callable[[str], CurrentValues] = lambda _: (),
    ) -> None:
        self._current = current
        self.identity = identity
        self._node = node
        self._open: set[_NodeConnection] = set()
        node.subscribe(self._deliver, takes_samples=True)

    def __str__(self) -> str:
        """Return the device, for messages."""
        return self._node.device

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[_NodeConnection]:
        """Open a connection."""
        connection = _NodeConnection(self._node, self._current)
        self._open.add(connection)
        try:
            yield connection
        finally:
            self._open.remove(connection)

    def progress(
        self, describe: Callable[[], tuple[str, float | None]]
    ) -> AbstractContextManager[None]:
        """Show nothing: a device has no terminal."""
        del describe
        return nullcontext()

    def _deliver(self, batch: list[Delivered]) -> None:
        for connection in self._open:
            for message in batch:
                connection.deliver(message.topic, message.payload)


class _NodeConnection:
    """One connection, which also iterates over its messages."""

    def __init__(self, node: BrokerNode, current: Callable[[str], CurrentValues]) -> None:
        self._current = current
        self._node = node
        self._matchers: list[Callable[[str], object]] = []
        self._received: asyncio.Queue[_Received] = asyncio.Queue(CONNECTION_MESSAGES_MAX)

    @property
    def messages(self) -> Self:
        """The messages of all subscriptions."""
        return self

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> _Received:
        return await self._received.get()

    async def subscribe(self, *topic_filters: str) -> None:
        """Subscribe; retained values arrive first."""
        for topic_filter in topic_filters:
            self._matchers.append(topic_matcher(topic_filter))
            retained = self._node.ingress.retained_matching(topic_filter)
            for topic, payload, _ in (*retained, *self._current(topic_filter)):
                self._add(topic, payload)

    async def publish(
        self, topic: str, payload: bytes, *, retained: bool = False, timeout_s: float | None = None
    ) -> None:
        """Publish a message, and wait until it is acknowledged.

        Raises:
            NoDevice: The device refuses it, or does not acknowledge it in time.
        """
        limit_s = timeout_s or PUBLISH_S
        try:
            async with time_limit(limit_s):
                await self._node.publish(topic, payload, qos=1, retained=retained)
        except TimeoutError:
            raise NoDevice(
                f"{self._node.device} has acknowledged nothing for {limit_s:g} s; a neighbour or its disk is too slow"
            ) from None
        except StoreFailed as error:
            raise NoDevice(f"{self._node.device} cannot store messages: {error}") from None
        except (PublishForbidden, Refused) as error:
            raise NoDevice(f"{self._node.device} refuses to publish: {error}") from None

    def deliver(self, topic: str, payload: bytes) -> None:
        """Queue a message if there is a subscription to its topic."""
        if any(matches(topic) for matches in self._matchers):
            self._add(topic, payload)

    def _add(self, topic: str, payload: bytes) -> None:
        if not self._received.full():  # if the queue is full, the reader will time out
            self._received.put_nowait(_Received(topic, payload))
