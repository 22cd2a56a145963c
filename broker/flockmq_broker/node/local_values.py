"""Stores the values that clients and programs retain below `local/` at QoS 1 or 2, so that they survive a restart.

Those below `local/flockmq/` are left out: the device publishes its own again, and the others are requests. A value at
QoS 0 is not stored either, but deletes its stored predecessor, which would otherwise return. The quotas of the local
retained map limit the number and size of the values.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime import wall_clock
from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mesh.wire.expiry import expiry_ms
from flockmq_broker.server.extension import Extension

if TYPE_CHECKING:
    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
    from flockmq_broker.node.stored_values import StoredValues

logger = get_logger(__name__)

_PREFIX: Final = "retained "
_REVIEW_S: Final = 5.0
"""How often stored expiry times are checked against the clock. It equals the interval of the store's periodic sync."""


class _Stored(msgspec.Struct, array_like=True):
    payload: bytes
    qos: int
    clock: int
    properties: bytes
    expires_ms: int
    """The wall time at which the value expires; 0 if it does not."""


class LocalValues(Extension):
    """Stores the values that are retained below `local/` on disk, and restores them after a restart."""

    TASK: ClassVar[str] = "retained local values"

    def __init__(self, device: str, retained: RetainedMap, values: StoredValues) -> None:
        self._device, self._retained, self._values = device, retained, values
        self._stored: set[str] = set()
        self._expires_ms: dict[str, int] = {}
        """The stored wall-clock expiry time of each value that expires, by topic."""
        self._has_expiring = asyncio.Event()

    def restore(self, step_ms: int) -> None:
        """Load the stored values into the retained map. `step_ms` is how far the clock was set while no process ran."""
        for topic, encoded in self._values.restored(_PREFIX).items():
            try:
                value = msgspec.msgpack.decode(encoded, type=_Stored)
            except ValueError:
                logger.error("the stored retained value on %r is damaged, and ignored", topic)
                self._stored.add(topic)
                continue
            content = value.payload, value.qos, value.properties
            self._retained.merge(topic, RetainedEntry(0, value.clock, self._device, *content))
            self._note_stored(topic, value.expires_ms)
            if value.expires_ms:
                left_ms = value.expires_ms + step_ms - wall_clock.wall_ms()
                age_ms = max(0, expiry_ms(value.properties) - left_ms)
                self._retained.schedule_expiry(topic, time.monotonic_ns() - age_ms * MS)

    def on_changed(self, topic: str) -> None:
        """Store a topic's present value with this turn, or delete the stored one."""
        entry = self._retained.get(topic)
        self._expires_ms.pop(topic, None)
        if entry is not None and entry.qos and not topic.startswith("local/flockmq/"):
            expires_ms = self._present_expiry_ms(topic)
            value = _Stored(entry.payload, entry.qos, entry.clock, entry.properties, expires_ms)
            self._values.set(_PREFIX + topic, msgspec.msgpack.encode(value))
            self._note_stored(topic, expires_ms)
        elif topic in self._stored:
            self._stored.remove(topic)
            self._values.set(_PREFIX + topic, None)

    async def run(self) -> None:
        """Periodically delete expired values, and correct the stored expiry times if the wall clock was set."""
        while await self._has_expiring.wait():
            self._review_expiries()
            await asyncio.sleep(_REVIEW_S)

    async def stop(self) -> None:
        """Bring the stored expiry times in line with the wall clock before the node stops."""
        self._review_expiries()

    def _note_stored(self, topic: str, expires_ms: int) -> None:
        self._stored.add(topic)
        if expires_ms:
            self._expires_ms[topic] = expires_ms
            self._has_expiring.set()

    def _present_expiry_ms(self, topic: str) -> int:
        """Return when a value expires by the present wall clock; 0 if it does not, or is gone."""
        expires_ns = self._retained.expires_ns(topic)
        if expires_ns is None:
            return 0
        return wall_clock.wall_ms() + (expires_ns - time.monotonic_ns()) // MS

    def _review_expiries(self) -> None:
        """Delete the values that have expired, and store the others again if the wall clock was set."""
        for topic, stored_ms in list(self._expires_ms.items()):
            is_gone = topic not in self._retained
            if is_gone or is_step(abs(self._present_expiry_ms(topic) - stored_ms)):
                self.on_changed(topic)
        if not self._expires_ms:
            self._has_expiring.clear()
