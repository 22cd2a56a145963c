"""The call by which a gateway asks a device for its kept readings (`services/kept_readings.py`). Bodies are MessagePack."""

from typing import Final

import msgspec

from flockmq_broker.mesh.wire.bundle import Position, lane_of
from flockmq_broker.storage.delivery_log.entry import Entry
from flockmq_broker.topics.contract import Priority

__all__ = ["LANE", "SERVICE", "Found", "Wanted"]

SERVICE: Final = "kept-readings"
LANE: Final = lane_of(Priority.TELEMETRY, kept=True)
"""The lane of kept readings."""


class Wanted(msgspec.Struct, array_like=True):
    """A request for the readings in some bundles."""

    after: Position
    upto: Position
    position: int = 0
    """From the answer before it; 0 at first."""


class Found(msgspec.Struct, array_like=True):
    """The answer."""

    entries: list[Entry]
    position: int
    """Where the next request goes on; 0 if these are the last."""
    oldest: Position | None
    """The bundle of the oldest reading that the device still has."""
    now_ms: int
    """The time on the clock of the entries."""
