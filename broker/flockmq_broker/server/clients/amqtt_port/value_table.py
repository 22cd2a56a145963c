"""`ValueTable`: keeps `context.retained_messages` of amqtt's plugins equal to the values that amqtt's clients get.

Decides: the table leaves out the devices' own state, as `$SYS` of stock amqtt would. It is kept only if a plugin may
read it. No message tells that a value has expired, so the table looks at each again when its lifetime should be over.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.expiry import expiry_ms

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.server.clients.amqtt_port.plugin_events import PluginEvents
    from flockmq_broker.server.clients.amqtt_port.private_values import PrivateValues
    from flockmq_broker.server.clients.amqtt_port.rules import Rule
    from flockmq_broker.server.ingress import Ingress

_DEVICES_OWN: Final = ("flock/", "local/flockmq/")
_AT_ONCE: Final = 256
"""Stored values that are listed in one turn: about a millisecond."""
_LIFETIME_MIN_S: Final = 1.0
"""The shortest expiry interval of MQTT 5. A new value is first looked at after this time."""


class ValueTable:
    """The table of one port, whose values are those of the node (`ingress`) that cross, and the `private` ones."""

    def __init__(self, events: PluginEvents, ingress: Ingress, private: PrivateValues) -> None:
        self._events = events
        self._ingress = ingress
        self._private = private
        self._checks: dict[str, asyncio.TimerHandle] = {}
        """By topic: the next look at a listed value that may expire."""

    def close(self) -> None:
        """Stop looking for expired values."""
        while self._checks:
            self._checks.popitem()[1].cancel()

    @staticmethod
    def lists(topic: str) -> bool:
        """Return whether the node's value on a topic belongs into the table, if it crosses."""
        return not topic.startswith(_DEVICES_OWN)

    def on_value(self, topic: str, payload: bytes, qos: int) -> None:
        """Note that the value which amqtt's clients get on a topic has changed."""
        is_listed = not payload or topic in self._private or self.lists(topic)
        self._events.on_value(topic, payload, qos, is_listed=is_listed)
        if is_listed and payload:
            self._check_later(topic, _LIFETIME_MIN_S, is_private=topic in self._private)

    async def fill(self, decide: Callable[[str], Awaitable[Rule]]) -> None:
        """Enter the values from before the start. Call it once the node has restored them."""
        events, ingress = self._events, self._ingress
        for topic, own in self._private.matching("#", ingress.clock()):
            events.on_stored_value(topic, own.payload, own.qos)
            self._check(topic, is_private=True)
        topics = [value[0] for value in ingress.retained_matching("#") if self.lists(value[0])]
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
                self._check(topic, is_private=False)

    def _check_later(self, topic: str, delay_s: float, *, is_private: bool) -> None:
        self._cancel_check(topic)
        check = partial(self._check, topic, is_private=is_private)
        self._checks[topic] = asyncio.get_running_loop().call_later(delay_s, check)

    def _cancel_check(self, topic: str) -> None:
        if (pending := self._checks.pop(topic, None)) is not None:
            pending.cancel()

    def _check(self, topic: str, *, is_private: bool) -> None:
        """Remove a value from the table if it is gone, or look again when it expires."""
        self._cancel_check(topic)
        ingress = self._ingress
        if is_private:
            blocks = [own.properties for _, own in self._private.matching(topic, ingress.clock())]
        else:
            blocks = [ingress.retained_properties(topic) for _ in ingress.retained_matching(topic)]
        if not blocks:
            self._events.on_expired_value(topic)
        elif left_ms := expiry_ms(blocks[0]):
            self._check_later(topic, max(left_ms / 1000, _LIFETIME_MIN_S), is_private=is_private)
