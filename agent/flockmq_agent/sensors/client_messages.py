"""Passes messages from this device's own MQTT clients and bridges to the sensors that subscribe to them.

Messages of other devices are skipped, or each device would publish the same readings. Old values are skipped too, both
from before a restart and the retained values that a bridge finds at its broker: their age is unknown, and a reading
must be as old as its message. Only a `DatedSubscriber` gets them, marked as such.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from flockmq_broker.api.node import DeliveryEvent, Event, Trie, wall_ms_of
from flockmq_broker.api.runtime import reason_of
from flockmq_broker.api.topics import READING_MS, TopicError, check_topic_filter, topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered

OWN_PREFIXES: Final = ("flock/", "local/flockmq/")
"""Prefixes of the topics on which the device itself publishes."""
OWN_TOPICS: Final = ("flock", "mesh")
"""First levels of flockmq's own topics, whose values are readings already."""


def filter_problem(topic: str) -> str:
    """Return why a sensor cannot subscribe to a topic filter; empty if it can."""
    try:
        check_topic_filter(topic)
    except TopicError as error:
        return f"topic {topic}: {error}"
    if topic.partition("/")[0] in OWN_TOPICS or topic.startswith("$"):
        return f"topic {topic} is flockmq's own; specify one that a board or program publishes on"
    return ""


def waited_ms(node: BrokerNode, message: Delivered) -> int:
    """Return how long a client's message has waited, in its socket and in this device."""
    if message.published_ns:
        return (time.monotonic_ns() - message.published_ns) // 1_000_000
    # The limit is for a step of the wall clock.
    return min(max(wall_ms_of(node.clock()) - wall_ms_of(message.clock), 0), READING_MS)


@runtime_checkable
class ClientSubscriber(Protocol):
    """A sensor that reads messages of this device's clients. Optional."""

    client_filters: Sequence[str]
    """The topic filters that the sensor subscribes to."""

    def on_client_message(self, number: int, topic: str, payload: bytes) -> None:
        """Process a message that matches the filter with index `number`. Called once for each matching filter."""


@runtime_checkable
class DatedSubscriber(Protocol):
    """Like `ClientSubscriber`, for a sensor that needs the time of each message, and old retained values."""

    client_filters: Sequence[str]

    def on_dated_message(
        self, number: int, topic: str, payload: bytes, at_ns: int | None, *, retained: bool
    ) -> None:
        """Process a message that has reached the device at a monotonic time; None if its age is unknown."""


class ClientMessages:
    """Passes messages to the sensors of one device.

    Args:
        node: The device's node.
        sensors: The subscribing sensors, each with its error callback, `SensorRunner.reject`.
    """

    def __init__(
        self,
        node: BrokerNode,
        sensors: Iterable[tuple[ClientSubscriber | DatedSubscriber, Callable[[str, str], None]]],
    ) -> None:
        self._node = node
        self._sensors = list(sensors)
        self._filters: Trie[tuple[int, int]] = Trie()
        for sensor_index, (sensor, _) in enumerate(self._sensors):
            for number, topic_filter in enumerate(sensor.client_filters):
                self._filters.add(topic_filter, (sensor_index, number), 0)
        self._old: set[int] = set()
        node.old_values = self._old
        self._prefixes = tuple(
            topic_names.filter_prefix(topic_filter)
            for sensor, _ in self._sensors
            for topic_filter in sensor.client_filters
        )
        node.watch_events(self._forget_unread)
        node.subscribe(
            self._on_delivered, prefixes=self._prefixes, waits_for_disk=False, takes_samples=True
        )

    def read(self, topic: str) -> bool:
        """Return whether a sensor reads messages on a topic."""
        return bool(self._filters.match(topic)[0]) and not topic.startswith(OWN_PREFIXES)

    def _forget_unread(self, event: Event) -> None:
        """Forget the old values that will not be delivered to the sensors."""
        if self._old and isinstance(event, DeliveryEvent) and event.origin == self._node.device:
            self._old -= {
                message.clock
                for message in event.messages
                if not message.topic.startswith(self._prefixes)
            }

    def _on_delivered(self, batch: list[Delivered]) -> None:
        first = batch[0]  # a batch has one origin and one rebuild flag
        if first.origin != self._node.device:
            return
        match = self._filters.match
        for message in batch:
            matches, _ = match(message.topic)
            if matches and not message.topic.startswith(OWN_PREFIXES):
                for (sensor_index, number), *_ in matches:
                    sensor, reject = self._sensors[sensor_index]
                    try:
                        self._pass(message, sensor, number)
                    except Exception as error:  # noqa: BLE001 - a user's sensor may raise anything
                        reject("message", f"{message.topic}: {reason_of(error)}")
        if self._old:
            self._old.difference_update(message.clock for message in batch)

    def _pass(
        self, message: Delivered, sensor: ClientSubscriber | DatedSubscriber, number: int
    ) -> None:
        is_old = message.rebuild or message.clock in self._old
        if not hasattr(sensor, "on_dated_message"):  # `isinstance` is slow for a protocol
            if not is_old:
                sensor.on_client_message(number, message.topic, message.payload)
        elif not is_old:
            at_ns = time.monotonic_ns() - waited_ms(self._node, message) * 1_000_000
            sensor.on_dated_message(
                number, message.topic, message.payload, at_ns, retained=message.retained
            )
        elif message.payload == (self._node.retained_value(message.topic) or b""):
            sensor.on_dated_message(number, message.topic, message.payload, None, retained=True)
