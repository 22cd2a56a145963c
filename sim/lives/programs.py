"""What users run on each board: a sensor that counts, a rule, and an MQTT client with a persistent session."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, cast

from flockmq_broker.mqtt import packets

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from sim.devices.releases import Release

__all__ = ["DOOR_RULE", "ORDERS", "OrderReader", "Turnstile", "is_open"]

ORDERS: Final = "orders"
DOOR_RULE: Final = {
    "name": "draught",
    "when": "sensor/+/door/open",
    "above": 0.5,
    "pause_s": 0,
    "publish": [{"topic": "heaters/{device}", "on": "OFF", "off": "ON"}],
}


def is_open(number: int) -> bool:
    """Return whether the reading with a number meets the condition of DOOR_RULE."""
    return number % 3 > 0


class Turnstile:
    """A sensor that reports each of its `counts`, as the name of a counter and an amount."""

    ttl_ms = 30_000

    def __init__(self, code: Release) -> None:
        self.counts: asyncio.Queue[tuple[str, int]] = asyncio.Queue()
        self._observation = code.agent("core.interfaces.sensor").Observation

    async def observations(self) -> AsyncIterator[Any]:
        """Yield an observation for each count."""
        while True:
            count = await self.counts.get()
            yield self._observation(time.monotonic_ns(), None, counts=(count,))


class OrderReader(asyncio.Protocol):
    """A subscriber of ORDERS at QoS 1, across its connections. Each order is a number."""

    _transport: asyncio.Transport

    def __init__(self, client_id: str) -> None:
        self.client_id = client_id
        self.is_subscribed = False
        self.owed: set[int] = set()
        """The orders that were acknowledged after the subscription."""
        self.received: set[int] = set()
        self.received_in_connection: set[int] = set()
        self.reported_s: dict[int, float] = {}
        """By an order that was owed: when the status first said that this client may lack messages of its origin."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Resume the session, or begin it."""
        self._transport, self._parser = cast("asyncio.Transport", transport), packets.PacketParser()
        self.received_in_connection = set()
        self._transport.write(packets.encode_connect(self.client_id, 0, clean_session=False))

    def data_received(self, data: bytes) -> None:
        """Subscribe once, and acknowledge each order."""
        for kind, flags, body in self._parser.packets(data):
            if kind == packets.CONNACK and not self.is_subscribed:
                self._transport.write(packets.encode_subscribe(1, [(ORDERS, 1)]))
            elif kind == packets.SUBACK:
                self.is_subscribed = True
            elif kind == packets.PUBLISH:
                _, payload, packet_id = packets.parse_publish(flags, body)
                self.received.add(int(payload))
                self.received_in_connection.add(int(payload))
                self._transport.write(packets.encode_ack(packets.PUBACK, packet_id))
