"""Keeps the readings of this device's sensors with `keep`, for gateways that the mesh could not give them any more.

They are logged in the commit of their bundles, with the numbers of these. A gateway knows which bundles it has missed,
and asks for them with a binary call (`outbound/gaps.py`).

Decides: only such readings are given out, which every device of the fleet gets anyway. Programs may not make the call
(`acl/permissions.py`). On failure: an invalid request is answered with an error.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.mesh.events import Deliver
from flockmq_broker.storage.delivery_log.entry import Entry
from flockmq_broker.storage.delivery_log.losses import Kind
from flockmq_broker.storage.delivery_log.readings_call import LANE, SERVICE, Found, Wanted
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import Event
    from flockmq_broker.mesh.wire.bundle import Position
    from flockmq_broker.node.node import Node
    from flockmq_broker.services.rpc.calls import Calls, Request

__all__ = ["KeptReadings"]

MESSAGES_MAX: Final = 500
BYTES_MAX: Final = 56 * 1024
"""Of an answer: usually one part of a binary body, which takes a link of 100 kbit/s under five seconds."""


class KeptReadings:
    """Logs and serves the kept readings of one device. Create it before the node starts.

    Args:
        node: The device's node.
        calls: Its calls.
        keep_s: For how long.
    """

    def __init__(self, node: Node, calls: Calls, keep_s: float) -> None:
        self._device = node.device
        self._log = node.clients.log
        self._reader = self._log.open(Kind.PAST, "gateways", keep_s)
        node.watch_events(self._on_event)
        calls.serve(SERVICE, self._answer, binary=True)

    def _on_event(self, event: Event) -> None:
        if not isinstance(event, Deliver) or event.origin != self._device or event.rebuild:
            return
        if (header := event.header) is None or header.lane != LANE:
            return
        for message in event.messages:
            if message.qos and classify(message.topic).name == "sensor":
                entry = Entry(
                    0, 0, b"", message.topic, message.payload, 1, self._device, message.clock
                )
                entry.properties = message.properties
                entry.incarnation, entry.bundle = header.position
                self._log.append([self._reader], entry)

    async def _answer(self, request: Request) -> bytes:
        wanted = msgspec.msgpack.decode(request.payload, type=Wanted)
        start = wanted.position or await self._position_after(wanted.after)
        entries, position = await self._reader.read(start, MESSAGES_MAX, BYTES_MAX)
        inside = [each for each in entries if _bundle_of(each) <= wanted.upto]
        if not entries or len(inside) < len(entries):
            position = 0
        first = await self._first_from(0)
        oldest = None if first is None else _bundle_of(first)
        now_ms = self._log.entries.clock.now_ms()
        return msgspec.msgpack.encode(Found(inside, position, oldest, now_ms))

    async def _position_after(self, bundle: Position) -> int:
        """Return from where on the entries are of later bundles."""
        low, high = self._reader.position, self._reader.end
        while low < high:
            middle = (low + high) // 2
            entry = await self._first_from(middle)
            if entry is None or _bundle_of(entry) > bundle:
                high = middle
            else:
                low = entry.position + 1
        return low

    async def _first_from(self, position: int) -> Entry | None:
        return next(iter((await self._reader.read(position, 1)).entries), None)


def _bundle_of(entry: Entry) -> Position:
    return entry.incarnation, entry.bundle
