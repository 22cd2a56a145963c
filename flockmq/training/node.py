"""Stands in for `BrokerNode` in an episode. It passes messages on, and has no listener, mesh or disk.

It has only those members that the parts of `rover.py` use. `NodeCore` and its attributes document them.
"""

# ruff: noqa: D102 - see above

from __future__ import annotations

import asyncio
import operator
import time
from contextlib import suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from flockmq_broker.api.errors import InvalidOperation
from flockmq_broker.api.node import (
    FLAG_RETAINED,
    LOGICAL_BITS,
    QOS_SHIFT,
    Operations,
    RecordsEnded,
    RetainedEntry,
    expiry_ms,
    is_record_topic,
)
from flockmq_broker.api.runtime import payload_bytes
from flockmq_broker.api.topics import Delivered, Route, classify, delivery_policy, is_operation

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_broker.api.node import Event
    from flockmq_broker.api.runtime import Payload


class StandInNode:
    """The node of one rover.

    Args:
        device: The rover's name.
        incarnation: The number of its start, from which the ids of its objects follow.
        send: Sends messages to the other rovers.

    Attributes:
        client_topics: The topics to which the agent subscribes, each with the function that takes a payload.
    """

    has_restored, has_stopped, joining = True, False, False

    def __init__(
        self, device: str, incarnation: int, send: Callable[[list[Delivered]], None]
    ) -> None:
        self.device, self.incarnation, self._send = device, incarnation, send
        self.client_topics: dict[str, Callable[[str, bytes], None]] = {}
        self._loop, self._clock = asyncio.get_running_loop(), 0
        self._published: list[Delivered] = []
        self._retained: dict[str, RetainedEntry] = {}
        self._subscribers: list[tuple[Callable[[list[Delivered]], None], tuple[str, ...]]] = []
        self._watchers: list[Callable[[Event], None]] = []
        self.watch_events = self._watchers.append
        self.operations = Operations(self.publish_nowait, None, _nothing)  # type: ignore[arg-type]  # it reports only the lack of an agent
        self.stored_values = self.operation_values = SimpleNamespace(
            restored=lambda _: {}, set=_nothing, set_before_start=_nothing
        )
        self.effects = SimpleNamespace(
            publish=self._publish_effect, note_partial=_nothing, delays_clients=False
        )
        self.retained = SimpleNamespace(
            has_room=lambda *_: True,
            clock=lambda topic: entry.clock if (entry := self._retained.get(topic)) else 0,
            properties=lambda _: b"",  # they only correct ages after a restart
        )
        self.ingress = SimpleNamespace(
            retained_entry=self._retained.get, has_neighbours=lambda: True
        )
        self.demand = SimpleNamespace(
            has_subscribers=self.client_topics.__contains__,
            has_client_subscribers=self.client_topics.__contains__,
            has_subscribers_below=lambda _: False,
        )
        self.clock_state = SimpleNamespace(may_lag=False, is_synchronised=True)
        self.read_back = SimpleNamespace(prefixes=(), merged_prefixes=(), listeners=[], take=list)
        self.settings = SimpleNamespace(set_fleet_size=_nothing)
        self.steps = SimpleNamespace(are_steady=False, after_model=operator.call)
        self.neighbour_statistics = tuple
        self.tell_subscribers, self.take_dated_events = _nothing, dict

    def subscribe(
        self, callback: Callable[[list[Delivered]], None], *, prefixes: tuple[str, ...]
    ) -> None:
        self._subscribers.append((callback, prefixes))

    def seconds_to_tick(self, period_s: float) -> float:
        return period_s

    def advance_incarnation(self, above: int) -> None:
        self.incarnation = max(self.incarnation, above + 1)

    def clock(self) -> int:
        self._clock = max(self._clock + 1, time.time_ns() // 1_000_000 << LOGICAL_BITS)
        return self._clock

    def retained_value(self, topic: str) -> bytes | None:
        return (entry.payload or None) if (entry := self._retained.get(topic)) else None

    def drop_local_value(self, topic: str) -> None:
        self._retained.pop(topic, None)

    async def delivered(self) -> None:
        await asyncio.sleep(0)

    def publish_nowait(
        self,
        topic: str,
        payload: Payload,
        *,
        qos: int = 0,
        retained: bool = False,
        properties: bytes = b"",
        **_: object,
    ) -> int:
        payload = payload_bytes(payload)
        policy = delivery_policy(topic, payload, qos, retained)
        rank = policy.rank
        if policy.retained and not payload and (deleted := self._retained.get(topic)):
            rank = deleted.rank
        message = Delivered(
            self.device, self.incarnation, self.clock(), rank, topic, payload, policy.retained, False,  # noqa: FBT003 - as in `batch_of`
            max(policy.qos, policy.retained) << QOS_SHIFT | FLAG_RETAINED * policy.retained,
            time.monotonic_ns() if policy.lifetime_ms or properties else 0, properties,
        )  # fmt: skip
        if self._retain(message):
            if not self._published:
                self._loop.call_soon(self.send_now)
            self._published.append(message)
        return message.clock

    def send_now(self, **_: object) -> None:
        messages, self._published = self._published, []
        if shared := [each for each in messages if classify(each.topic).route is not Route.LOCAL]:
            self._send(shared)
        self._deliver(messages)

    def take_from_client(self, topic: str, payload: bytes, *, retained: bool) -> None:
        """Take a message of the rover's agent."""
        if not is_operation(topic):
            self.publish_nowait(topic, payload, retained=retained)
            return
        with suppress(InvalidOperation):  # the refusal is published
            self.operations.apply(topic, payload, "client driver", is_awaited=False)

    def take_from_radio(self, messages: Sequence[Delivered]) -> None:
        """Take messages of another rover."""
        self._clock = max(self._clock, messages[-1].clock)
        self._deliver([message for message in messages if self._retain(message)])

    def _publish_effect(self, topic: str, payload: bytes, **options: Any) -> int:
        return self.publish_nowait(topic, payload, qos=1, **options)

    def _retain(self, message: Delivered) -> bool:
        """Store a retained value, and return whether the message is to be delivered."""
        if not message.retained:
            return True
        entry = RetainedEntry(
            message.rank, message.clock, message.origin, message.payload, message.qos, message.properties
        )  # fmt: skip
        if (old := self._retained.get(message.topic)) and old.version >= entry.version:
            return False
        self._retained[message.topic] = entry
        if is_record_topic(message.topic) and (lasts_ms := expiry_ms(message.properties)):
            age_s = (time.monotonic_ns() - message.published_ns) / 1e9
            self._loop.call_later(lasts_ms / 1000 - age_s, self._expire, message.topic, entry)
        return True

    def _expire(self, topic: str, entry: RetainedEntry) -> None:
        if self._retained.get(topic) is entry:
            self._retained[topic] = entry._replace(payload=b"")
            for watcher in self._watchers:
                watcher(RecordsEnded([topic]))

    def _deliver(self, messages: list[Delivered]) -> None:
        for callback, prefixes in self._subscribers:
            if batch := [message for message in messages if message.topic.startswith(prefixes)]:
                callback(batch)
        for message in messages:
            if take := self.client_topics.get(message.topic):
                take(message.topic, message.payload)


def _nothing(*_: object) -> None:
    pass
