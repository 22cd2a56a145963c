"""Logs the readings of this device's sensors with `keep`, and serves them to gateways that have missed them.

These readings are delivered reliably. They are logged in the same commit as their bundles, with the bundles' numbers.
A gateway knows which bundles it has missed, and requests them with a binary call (`outbound/gaps.py`) if the mesh no
longer has them.

The service reveals only these readings, which every device of the fleet receives anyway. Programs may not call it
(`acl/permissions.py`). An invalid request is answered with an error.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.storage.delivery_log.losses import CursorKind
from flockmq_broker.storage.delivery_log.readings_call import (
    LANE,
    SERVICE,
    ReadingsRequest,
    ReadingsResponse,
)
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import Event
    from flockmq_broker.mesh.wire.bundle import Position
    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.services.rpc.calls import Request, RpcEndpoint

MESSAGES_MAX: Final = 500
BYTES_MAX: Final = 56 * 1024
"""Size limit of an answer: usually one part of a binary body, which takes under five seconds at 100 kbit/s."""


class ReadingsLog:
    """Logs and serves the reliable readings of one device. Create it before the node starts.

    Args:
        node: The device's node.
        calls: The device's calls, where the service is registered.
        keep_s: How long readings stay in the log.
    """

    def __init__(self, node: BrokerNode, calls: RpcEndpoint, keep_s: float) -> None:
        self._device = node.device
        self._log = node.clients.log
        self._cursor = self._log.open(CursorKind.PAST, "gateways", keep_s)
        node.watch_events(self._on_event)
        calls.serve(SERVICE, self._answer, binary=True)

    def _on_event(self, event: Event) -> None:
        if not isinstance(event, DeliveryEvent) or event.origin != self._device or event.rebuild:
            return
        if (header := event.header) is None or header.lane != LANE:
            return
        for message in event.messages:
            if message.qos and classify(message.topic).name == "sensor":
                entry = LogEntry(
                    0, 0, b"", message.topic, message.payload, 1, self._device, message.clock
                )
                entry.properties = message.properties
                entry.incarnation, entry.bundle = header.position
                self._log.append([self._cursor], entry)

    async def _answer(self, request: Request) -> bytes:
        query = msgspec.msgpack.decode(request.payload, type=ReadingsRequest)
        start = query.position or await self._position_after(query.after)
        entries, position = await self._cursor.read(start, MESSAGES_MAX, BYTES_MAX)
        inside = [entry for entry in entries if _bundle_of(entry) <= query.upto]
        if not entries or len(inside) < len(entries):
            position = 0
        first = await self._first_from(0)
        oldest = None if first is None else _bundle_of(first)
        now_ms = self._log.entries.clock.now_ms()
        return msgspec.msgpack.encode(ReadingsResponse(inside, position, oldest, now_ms))

    async def _position_after(self, bundle: Position) -> int:
        """Find the first log position whose entries belong to bundles after `bundle`, by binary search."""
        low, high = self._cursor.position, self._cursor.end
        while low < high:
            middle = (low + high) // 2
            entry = await self._first_from(middle)
            if entry is None or _bundle_of(entry) > bundle:
                high = middle
            else:
                low = entry.position + 1
        return low

    async def _first_from(self, position: int) -> LogEntry | None:
        return next(iter((await self._cursor.read(position, 1)).entries), None)


def _bundle_of(entry: LogEntry) -> Position:
    return entry.incarnation, entry.bundle
