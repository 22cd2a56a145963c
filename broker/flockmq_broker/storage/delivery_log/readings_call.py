"""The MessagePack bodies of the call by which a gateway fetches missed readings (`services/readings_log.py`)."""

from typing import Final

import msgspec

from flockmq_broker.mesh.wire.bundle import Position, lane_of
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.topics.contract import Priority

SERVICE: Final = "kept-readings"
LANE: Final = lane_of(Priority.TELEMETRY, reliable=True)
"""The lane of reliable readings."""


class ReadingsRequest(msgspec.Struct, array_like=True):
    """A request for the readings in a range of bundles."""

    after: Position
    upto: Position
    position: int = 0
    """The `position` of the previous response; 0 in the first request."""


class ReadingsResponse(msgspec.Struct, array_like=True):
    """The answer to a request for readings, which holds one page of them."""

    entries: list[LogEntry]
    position: int
    """Where the next request continues; 0 if this is the last page."""
    oldest: Position | None
    """The bundle of the oldest reading that the device still has."""
    now_ms: int
    """The current time on the clock that the entries' `at_ms` refers to."""
