"""Tracks retained values that arrived by reconciliation (anti-entropy) with a neighbour's retained map.

Such values are in no stream, so no version vector shows whether a session on another device has received them. When in
doubt, a migrated session gets the value after its backlog, unless the value has been superseded.
"""

from __future__ import annotations

import heapq
import time
from collections import OrderedDict
from typing import TYPE_CHECKING

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.optional.migration.limits import RECONCILED_MAX, RECONCILED_S
from flockmq_broker.storage.delivery_log.entry import LogEntry

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.optional.migration.wire import RetainedVersions, UnconfirmedValues


class ReconciledValues:
    """The most recent retained values that this device received by reconciliation."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._latest: OrderedDict[str, tuple[int, float]] = OrderedDict()
        """By topic, oldest first: the value's clock and the monotonic time of its arrival."""

    def note(self, topic: str, clock: int) -> None:
        """Record a reconciled value. Call this before the value is delivered to sessions."""
        value = self._mesh.retained.get(topic)
        if value is not None and value.clock == clock and value.qos:
            store_newest(self._latest, topic, (clock, time.monotonic()), RECONCILED_MAX)

    def has(self, entry: LogEntry) -> bool:
        """Return whether a message is one of the reconciled values."""
        return entry.topic in self._latest and self._latest[entry.topic][0] == entry.clock

    def recent(self, matches: Callable[[str], bool]) -> RetainedVersions:
        """Return the versions of recent values on matching topics, which other devices may not have yet."""
        since_s, retained = time.monotonic() - RECONCILED_S, self._mesh.retained
        return {
            topic: (*value.version, bool(value.payload))
            for topic, (clock, at_s) in self._latest.items()
            if at_s > since_s
            and matches(topic)
            and (value := retained.get(topic)) is not None
            and value.clock == clock
        }

    def deletions(self, matches: Callable[[str], bool]) -> RetainedVersions:
        """Return the versions of the newest deletions on matching topics, which a new subscriber does not get."""
        deleted = [
            (topic, value)
            for topic, value in self._mesh.retained.items()
            if not value.payload and matches(topic)
        ]
        newest = heapq.nlargest(RECONCILED_MAX, deleted, key=lambda deletion: deletion[1].clock)
        return {topic: (*value.version, False) for topic, value in newest}

    def lacking(self, versions: RetainedVersions) -> UnconfirmedValues:
        """Return the subset of another device's reconciled values that has not reached this device."""
        retained = self._mesh.retained
        return {
            topic: (clock, has_payload)
            for topic, (rank, clock, origin, has_payload) in versions.items()
            if (value := retained.get(topic)) is None
            or value.version < (rank, clock, origin)
            or topic in retained.missing
        }

    def entries(self, unsure: UnconfirmedValues) -> Iterator[LogEntry]:
        """Yield log entries for the unconfirmed values that are still current.

        Values that this device lacks are skipped: they will arrive later like any other message.
        """
        retained = self._mesh.retained
        for topic, expected in unsure.items():
            value = None if topic in retained.missing else retained.get(topic)
            if value is not None and value.qos and (value.clock, bool(value.payload)) == expected:
                entry = LogEntry(
                    0, 0, b"", topic, value.payload, value.qos, value.origin, value.clock
                )
                entry.retained = True
                entry.properties = retained.current_properties(topic, time.monotonic_ns())
                yield entry
