"""Carries calls from amqtt's thread to the node's event loop, which therefore never waits for amqtt."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.mqtt import MIB

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.api.node import InProcessClient, Message, Publish, Subscribed

__all__ = ["NodeLink", "Uplink"]

_UPLINK_BYTES: Final = MIB
"""One publisher's messages that may wait for the node. Beyond it, the publisher is not read from."""
_CALLBACKS_MAX: Final = 4096
"""Maximum pending acknowledgements of one publisher: about as many as small messages fit into `_UPLINK_BYTES`."""


class NodeLink:
    """The methods of `InProcessClient`, for amqtt's thread. Create it in the node's event loop."""

    def __init__(self, client: InProcessClient) -> None:
        self._client = client
        self._loop = asyncio.get_running_loop()
        self.is_exclusive = client.is_exclusive

    def subscribe(self, topic_filter: str, token: object, own_values: list[str]) -> None:
        """See `InProcessClient.subscribe`."""
        self._loop.call_soon_threadsafe(self._client.subscribe, topic_filter, token, own_values)

    def remove_filter(self, topic_filter: str) -> None:
        """See `InProcessClient.remove_filter`."""
        self._loop.call_soon_threadsafe(self._client.remove_filter, topic_filter)

    def publish(self, batch: list[Publish]) -> Awaitable[list[bool]]:
        """See `InProcessClient.publish`."""
        work = self._client.publish(batch)
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    def fetch(self, *, is_behind: bool) -> Awaitable[list[Message | Subscribed]]:
        """See `InProcessClient.fetch`."""
        work = self._client.fetch(is_behind=is_behind)
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))


class Uplink:
    """Sends one publisher's messages to the node, in order and in batches. A publisher that waits delays no other.

    Args:
        node: The node.
        on_refused: Gets the messages that the node was to deliver, but has refused.
    """

    def __init__(self, node: NodeLink, on_refused: Callable[[Message], Awaitable[None]]) -> None:
        self._node = node
        self._on_refused = on_refused
        self._batch: list[Publish] = []
        self._size_bytes = 0
        self._sent = self._taken = 0
        self._callbacks: deque[tuple[int, Callable[[], None]]] = deque()
        """Each with the number of messages that the node must have taken before it is called."""
        self._sending: asyncio.Task[None] | None = None

    async def send(self, publish: Publish) -> None:
        """Send a message, and wait if too many are on their way."""
        self._batch.append(publish)
        self._sent += 1
        self._size_bytes += publish.message.size_bytes
        if self._sending is None:
            self._sending = asyncio.create_task(self._send_batches())
        if self._size_bytes > _UPLINK_BYTES:
            await self.flush()

    async def when_taken(self, callback: Callable[[], None]) -> None:
        """Call back, in order, once the node has all messages so far; never, if it stops before."""
        if len(self._callbacks) >= _CALLBACKS_MAX:
            await self.flush()
        if self._taken == self._sent:
            callback()
        elif self._sending is not None:
            self._callbacks.append((self._sent, callback))

    async def flush(self) -> None:
        """Wait until the node has all messages."""
        if self._sending is not None:
            await asyncio.wait([self._sending])

    async def _send_batches(self) -> None:
        try:
            while self._batch:
                batch, self._batch, self._size_bytes = self._batch, [], 0
                outcomes = await self._node.publish(batch)
                for each, is_accepted in zip(batch, outcomes, strict=False):
                    if each.returns and not is_accepted:
                        await self._on_refused(each.message)
                self._taken += len(outcomes)
                while self._callbacks and self._callbacks[0][0] <= self._taken:
                    self._callbacks.popleft()[1]()
        finally:
            self._sending = None
