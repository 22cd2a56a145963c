"""`ValueTable`: keeps `context.retained_messages` of amqtt's plugins equal to the values that amqtt's clients get.

Decides: the table leaves out the devices' own state, as `$SYS` of stock amqtt would. It is kept only if a plugin may
read it. A value that expires stays in it, since no message tells of that.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.server.clients.amqtt_port.plugin_events import PluginEvents
    from flockmq_broker.server.clients.amqtt_port.private_values import PrivateValues
    from flockmq_broker.server.clients.amqtt_port.rules import Rule
    from flockmq_broker.server.ingress import Ingress

__all__ = ["ValueTable"]

_DEVICES_OWN: Final = ("flock/", "local/flockmq/")
_AT_ONCE: Final = 256
"""Stored values that are listed in one turn: about a millisecond."""


class ValueTable:
    """The table of one port, whose values are those of the node (`ingress`) that cross, and the `private` ones."""

    def __init__(self, events: PluginEvents, ingress: Ingress, private: PrivateValues) -> None:
        self._events = events
        self._ingress = ingress
        self._private = private

    @staticmethod
    def lists(topic: str) -> bool:
        """Return whether the node's value on a topic belongs into the table, if it crosses."""
        return not topic.startswith(_DEVICES_OWN)

    def on_value(self, topic: str, payload: bytes, qos: int) -> None:
        """Note that the value which amqtt's clients get on a topic has changed."""
        is_listed = not payload or topic in self._private or self.lists(topic)
        self._events.on_value(topic, payload, qos, is_listed=is_listed)

    async def fill(self, decide: Callable[[str], Awaitable[Rule]]) -> None:
        """Enter the values from before the start. Call it once the node has restored them."""
        events, ingress = self._events, self._ingress
        for topic, own in self._private.matching("#", ingress.clock()):
            events.on_stored_value(topic, own.payload, own.qos)
        topics = [each[0] for each in ingress.retained_matching("#") if self.lists(each[0])]
        for number, topic in enumerate(topics):
            if not number % _AT_ONCE:
                await asyncio.sleep(0)
            await events.catch_up()
            qos_max = (await decide(topic)).outward_qos
            entry = ingress.retained_entry(topic)  # it may have changed meanwhile
            if qos_max is None or entry is None or not entry.payload:
                continue
            if entry.clock > self._private.clock_of(topic):
                events.on_stored_value(topic, entry.payload, min(entry.qos, qos_max))
