"""`InProcessClient`: all clients of another broker in this process, as one client of the node.

Decides: the node orders all messages. It takes what the other broker's clients publish as it takes a local program's,
and passes on what they subscribe to, their own messages included. So rights, retained values, current values, leases
and the owners of command topics are the same at both brokers.

The other broker fetches messages with `fetch`. While it is behind, or its rate limit is reached, QoS 0 is dropped and
the rest waits in the delivery log. Commands are exempt from both.

Assumes: all methods run in the node's event loop, except `is_exclusive`. On failure: a refused publish is counted, and
returned to the caller.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.errors import Refused, TooLong
from flockmq_broker.base.token_bucket import TokenBucket
from flockmq_broker.mesh.wire.expiry import expiry_ms
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mqtt.reason_codes import SUCCESS
from flockmq_broker.server.clients.in_process.messages import BUFFER_BYTES, Message, MessageBuffer
from flockmq_broker.server.clients.sessions.migration_interface import MessageTap
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.server.clients.broker import EmbeddedBroker
    from flockmq_broker.storage.delivery_log.entry import LogEntry
    from flockmq_broker.storage.delivery_log.reader import LogReader

__all__ = ["InProcessClient", "Outward", "Publish", "Subscribed"]

_AT_ONCE: Final = 256
"""Messages that are handed over together: a few milliseconds of the other broker's work."""
_POLL_S: Final = 0.05
"""Interval at which waiting messages are offered again to a broker that is behind."""
_FIRST_SUBSCRIBER_S: Final = 60.0
"""How long messages from before a restart wait for the first client to return. An estimate."""


class Outward(NamedTuple):
    """How the messages on a topic are passed to the other broker."""

    qos: int
    """The highest QoS."""
    is_kept: bool = False
    """Whether they wait at any QoS, instead of being dropped at QoS 0."""


class Publish(NamedTuple):
    """A message of one of the other broker's clients."""

    message: Message
    qos: int
    """Its QoS in the mesh."""
    returns: bool
    """Whether the other broker leaves it to the node to deliver it there."""
    arrived_ns: int
    """The earliest monotonic time at which it may have arrived."""


class Subscribed(NamedTuple):
    """The point among the fetched messages at which a subscription begins."""

    token: object
    values: list[Message]
    """The retained and current values that match it."""
    superseded: list[str]
    """Those of the other broker's own retained topics for which the node has a value, a deletion or a command."""


class InProcessClient(MessageTap):
    """Publishes and subscribes for another broker. Create it before the node starts.

    Args:
        broker: The node's broker.
        name: The other broker's name in the status and in the delivery log.
        outward: Returns how a topic is passed to the other broker; None if it is not.
        messages_s: The most messages a second that it gets from the mesh; None for no limit.
        keep_s: How long the log holds messages with `Outward.is_kept`.
    """

    takes_all = True

    def __init__(
        self,
        broker: EmbeddedBroker,
        name: str,
        outward: Callable[[str], Outward | None],
        messages_s: float | None,
        keep_s: float,
    ) -> None:
        self._router = router = broker.router
        self._outward = outward
        self._messages_s = messages_s or 0.0
        self._rate = TokenBucket(max(1.0, self._messages_s), self._messages_s)
        # The names are stored, and are those of a bridge.
        self._backlog = broker.log_reader(name, (), 0.0)
        self._kept_backlog = broker.log_reader(f"{name} (keep)", (), keep_s)
        self._logged_values: dict[str, int] = {}
        """The clock of each topic's newest retained message in the log."""
        self._returning, self._one_way = (
            Session(each, router.limits, router.counters, None)
            for each in (name, f"{name} (one way)")
        )
        self._returning.skips_own = self._one_way.skips_own = True  # lets `is_own` recognise them
        self._filters: Counter[str] = Counter()
        self._has_filters = asyncio.Event()
        self._buffer = MessageBuffer()
        self._ahead: list[Message | Subscribed] = []
        """What precedes the buffer, up to the newest `Subscribed`."""
        self._has_more = asyncio.Event()
        self._is_behind = False
        self._has_begun = asyncio.Event()
        self._is_stopped = False

    async def run(self) -> None:
        """Accept publishes, and pass on the messages in the log, until cancelled. The node must be running."""
        self._has_begun.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(_FIRST_SUBSCRIBER_S):
                await self._has_filters.wait()
        async with asyncio.TaskGroup() as group:
            for backlog in (self._backlog, self._kept_backlog):
                group.create_task(self._read_forever(backlog))

    def stop(self) -> None:
        """Refuse publishes from now on. Call it before the node stops."""
        self._is_stopped = True
        self._has_begun.set()

    def is_exclusive(self, topic: str) -> bool:
        """Return whether only a device's command may reach a topic's subscribers. Any thread may call this."""
        return self._router.ingress.is_exclusive(topic)

    # From the other broker.

    async def publish(self, batch: list[Publish]) -> list[bool]:
        """Publish one client's messages in order, waiting while the node is full.

        Returns whether each was accepted. The list ends early if the node stops; the rest must not be acknowledged.
        """
        await self._has_begun.wait()
        outcomes = []
        for each in batch:
            if self._router.slices.is_over():
                await asyncio.sleep(0)
            is_accepted = await self._publish(each)
            if self._is_stopped:
                break
            outcomes.append(is_accepted)
        return outcomes

    async def _publish(self, publish: Publish) -> bool:
        router, (topic, payload, _, retained, *_) = self._router, publish.message
        session = self._returning if publish.returns else self._one_way
        if len(payload) > MESSAGE_BYTES_MAX:
            problem = f"a message over {MESSAGE_BYTES_MAX} bytes on {topic!r}"
            router.publisher.count_invalid(session, problem)
            return False
        qos, since_ns = publish.qos, publish.arrived_ns
        while not self._is_stopped:
            if not qos or self._buffer.reliable_bytes < BUFFER_BYTES:
                try:
                    code = router.publisher.publish(
                        session, topic, payload, qos, retained=retained, since_ns=since_ns
                    )
                except Refused as error:
                    if isinstance(error, TooLong) or not qos:
                        router.counters.refused += 1
                        return False
                else:
                    router.counters.messages_in += 1
                    router.ingress.request_flush()
                    return code == SUCCESS
            await asyncio.sleep(router.limits.refused_retry_s)
        return False

    def add_filter(self, topic_filter: str) -> None:
        """Pass on the messages that match a valid filter, until `remove_filter` is called as often."""
        self._filters[topic_filter] += 1
        self._router.trie.add(topic_filter, self, 2)
        self._router.on_subscribed(topic_filter)

    def remove_filter(self, topic_filter: str) -> None:
        """Undo one `add_filter` or `subscribe`."""
        self._filters[topic_filter] -= 1
        if self._filters[topic_filter] <= 0:
            del self._filters[topic_filter]
            self._router.trie.remove(topic_filter, self)

    def subscribe(self, topic_filter: str, token: object, own_values: Iterable[str]) -> None:
        """Add a filter, and put a `Subscribed` with this token among the messages once its values are current.

        Args:
            topic_filter: A valid filter.
            token: Identifies the subscription to the caller.
            own_values: The topics that match it, and that the other broker retains itself.
        """
        self.add_filter(topic_filter)
        if not self._router.ingress.defer_initial(
            topic_filter, lambda _: self._begin(topic_filter, token, own_values)
        ):
            self._begin(topic_filter, token, own_values)

    def _begin(self, topic_filter: str, token: object, own_values: Iterable[str]) -> None:
        ingress = self._router.ingress
        values = []
        for topic, payload, qos in ingress.retained_matching(topic_filter):
            outward = self._outward(topic)
            # A value that waits in the log arrives later, behind its predecessors.
            if outward is None or topic in self._logged_values or forbidden_character(topic):
                continue
            is_command = ingress.is_leased(topic)
            expires_s = _expires_s(ingress.retained_properties(topic))
            message = Message(topic, payload, min(qos, outward.qos), retained=not is_command)
            values.append(message._replace(is_command=is_command, expires_s=expires_s))
        superseded = [
            topic
            for topic in own_values
            if self._outward(topic) and (ingress.retained_entry(topic) or ingress.is_leased(topic))
        ]
        self._ahead += [*iter(self._buffer.pop, None), Subscribed(token, values, superseded)]
        self._has_more.set()
        self._has_filters.set()

    # To the other broker.

    async def fetch(self, *, is_behind: bool) -> list[Message | Subscribed]:
        """Wait for the next messages. If the broker `is_behind`, the answer may be empty, so that it can ask again."""
        self._is_behind = is_behind
        if not (self._ahead or self._buffer):
            self._has_more.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_S if is_behind else None):
                    await self._has_more.wait()
        batch, self._ahead = self._ahead, []
        while len(batch) < _AT_ONCE and (message := self._buffer.pop()) is not None:
            batch.append(message)
        return batch

    @property
    def is_idle(self) -> bool:
        """Whether all messages in memory were fetched."""
        return not (self._ahead or self._buffer)

    def take(self, entry: LogEntry) -> LogReader | None:
        """Buffer or drop a routed message, or return the reader for which it is to be logged."""
        router, topic, source = self._router, entry.topic, (entry.origin, entry.clock, False)
        outward = self._outward(topic)
        if outward is None or router.publisher.is_own(self._one_way, source):
            return None
        is_own = router.publisher.is_own(self._returning, source)
        backlog = self._kept_backlog if outward.is_kept else self._backlog
        follows_logged = entry.retained and topic in self._logged_values
        if not follows_logged and (is_own or router.ingress.is_leased(topic)):
            self._add(entry, entry.qos if is_own else outward.qos, is_own=is_own)
        elif follows_logged or outward.is_kept or (entry.qos and outward.qos):
            if follows_logged or backlog.waiting or not self._has_room() or not self._take_token():
                if entry.retained:
                    self._logged_values[topic] = entry.clock
                return backlog
            self._add(entry, outward.qos)
        elif self._take_token():
            self._add(entry, outward.qos)
        return None

    def _add(self, entry: LogEntry, qos_max: int, *, is_own: bool = False) -> None:
        is_command = self._router.ingress.is_leased(entry.topic)
        qos, expires_s = min(entry.qos, qos_max), _expires_s(entry.properties)
        self._buffer.add(
            Message(entry.topic, entry.payload, qos, entry.retained, is_own, is_command, expires_s)
        )
        self._has_more.set()

    def _has_room(self) -> bool:
        """Return whether the mesh's messages may use the buffer. Its second half is for the other broker's own."""
        buffer = self._buffer
        return not self._is_behind and buffer.reliable_bytes < BUFFER_BYTES // 2

    def _take_token(self) -> bool:
        if not self._messages_s:
            return True
        self._rate.refill(time.monotonic())
        if self._rate.tokens < 1:
            return False
        self._rate.spend(1)
        return True

    async def _read_forever(self, backlog: LogReader) -> None:
        while True:
            if not backlog.waiting:
                if not (self._backlog.waiting or self._kept_backlog.waiting):
                    self._logged_values.clear()  # the log may have lost some
                await backlog.wait(backlog.end)
            for entry in (await backlog.read(backlog.position, _AT_ONCE)).entries:
                outward = self._outward(entry.topic)
                if outward is not None and not entry.has_expired:
                    while not (self._has_room() and self._take_token()):  # noqa: ASYNC110 - tokens come with time
                        await asyncio.sleep(_POLL_S)
                    if not self.is_exclusive(entry.topic):
                        self._add(entry, outward.qos)
                if self._logged_values.get(entry.topic) == entry.clock:
                    del self._logged_values[entry.topic]
                backlog.advance([entry])
                self._router.ingress.request_flush()
            await asyncio.sleep(0)


def _expires_s(properties: bytes) -> float:
    left_ms = expiry_ms(properties) if properties else 0
    return time.monotonic() + left_ms / 1000 if left_ms else 0.0
