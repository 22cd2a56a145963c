"""Passes what this device's own MQTT clients and bridges publish to sensors that want it.

Messages of other devices are left out, or each device would publish the same readings. So are old values: those from
before a restart, and those that a bridge finds at its broker. Nobody knows how old they are, and a reading is as old as
its message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from flockmq_broker.base.values.redaction import reason_of
from flockmq_broker.server.clients.sessions.trie import Trie

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from flockmq_broker.node.node import Node
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["ClientMessages", "HearsClients"]

OWN_PREFIXES: Final = ("flock/", "local/flockmq/")
"""Of topics on which the device itself publishes."""


@runtime_checkable
class HearsClients(Protocol):
    """A sensor that reads messages of this device's clients. Optional."""

    client_filters: Sequence[str]
    """Topic filters of what it reads."""

    def hear_client(self, number: int, topic: str, payload: bytes) -> None:
        """Take in a message that matches the filter with this index; called once for each that does."""


class ClientMessages:
    """Passes messages to the sensors of one device.

    Args:
        node: The device's node.
        sensors: Those that want messages, each with what is called if it fails: `SensorRunner.reject`.
    """

    def __init__(
        self, node: Node, sensors: Iterable[tuple[HearsClients, Callable[[str, str], None]]]
    ) -> None:
        self._node = node
        self._sensors = list(sensors)
        self._filters: Trie[tuple[int, int]] = Trie()
        for place, (sensor, _) in enumerate(self._sensors):
            for number, topic_filter in enumerate(sensor.client_filters):
                self._filters.add(topic_filter, (place, number), 0)
        firsts = {
            each.partition("/")[0] for sensor, _ in self._sensors for each in sensor.client_filters
        }
        self._firsts = firsts if firsts.isdisjoint({"+", "#"}) else None
        """First levels of the topics that may match, which spares the others a lookup; None: any may."""
        self._old: set[int] = set()
        node.old_values = self._old
        node.subscribe(self._on_delivered)

    def read(self, topic: str) -> bool:
        """Return whether a sensor reads messages on a topic."""
        return bool(self._filters.match(topic)[0]) and not topic.startswith(OWN_PREFIXES)

    def _on_delivered(self, batch: list[Delivered]) -> None:
        first = batch[0]  # all messages of a batch have these in common
        if first.origin != self._node.device or first.rebuild:
            return
        match, firsts = self._filters.match, self._firsts
        for message in batch:
            if firsts is not None and message.topic.partition("/")[0] not in firsts:
                continue
            found, _ = match(message.topic)
            if (
                found
                and not message.topic.startswith(OWN_PREFIXES)
                and message.clock not in self._old
            ):
                for (place, number), *_ in found:
                    sensor, reject = self._sensors[place]
                    try:
                        sensor.hear_client(number, message.topic, message.payload)
                    except Exception as error:  # noqa: BLE001 - a user's sensor may raise anything
                        reject("message", f"{message.topic}: {reason_of(error)}")
        if self._old:
            self._old.difference_update(message.clock for message in batch)
