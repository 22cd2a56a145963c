"""Retained values that a device has got by comparing its map with a neighbour's.

They come in no stream, so no vector says whether a session on another device has had them. Where that is unsure, the
session gets the value after its backlog, unless another one has replaced it.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from typing import TYPE_CHECKING

from flockmq_broker.server.migration.limits import COMPARED_MAX, COMPARED_S
from flockmq_broker.storage.delivery_log.entry import Entry

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.server.migration.wire import Unsure, Versions

__all__ = ["Compared"]


class Compared:
    """The latest such values of one device."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._latest: OrderedDict[str, tuple[int, float]] = OrderedDict()
        """By topic, the oldest first: the value's clock, and the monotonic time at which it came."""

    def note(self, topic: str, clock: int) -> None:
        """Note a value before sessions get it."""
        value = self._mesh.retained.get(topic)
        if value is not None and value.clock == clock and value.qos:
            self._latest[topic] = clock, time.monotonic()
            self._latest.move_to_end(topic)
            if len(self._latest) > COMPARED_MAX:
                self._latest.popitem(last=False)

    def has(self, entry: Entry) -> bool:
        """Return whether a message is such a value."""
        return entry.topic in self._latest and self._latest[entry.topic][0] == entry.clock

    def recent(self, matches: Callable[[str], bool]) -> Versions:
        """Return those on matching topics that other devices may not have yet."""
        since_s, retained = time.monotonic() - COMPARED_S, self._mesh.retained
        return {
            topic: (*value.version, bool(value.payload))
            for topic, (clock, at_s) in self._latest.items()
            if at_s > since_s
            and matches(topic)
            and (value := retained.get(topic)) is not None
            and value.clock == clock
        }

    def lacking(self, versions: Versions) -> Unsure:
        """Return those of another device that have not come here."""
        retained = self._mesh.retained
        return {
            topic: (clock, has_payload)
            for topic, (rank, clock, origin, has_payload) in versions.items()
            if (value := retained.get(topic)) is None
            or value.version < (rank, clock, origin)
            or topic in retained.missing
        }

    def entries(self, unsure: Unsure) -> Iterator[Entry]:
        """Yield the values that still hold. Those that this device lacks will come like any message."""
        retained = self._mesh.retained
        for topic, wanted in unsure.items():
            value = None if topic in retained.missing else retained.get(topic)
            if value is not None and value.qos and (value.clock, bool(value.payload)) == wanted:
                entry = Entry(0, 0, b"", topic, value.payload, value.qos, value.origin, value.clock)
                entry.retained = True
                entry.properties = retained.current_properties(topic, time.monotonic_ns())
                yield entry
