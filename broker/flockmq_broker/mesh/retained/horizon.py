"""Decides when a tombstone leaves the retained map and becomes a grave (`compacted_tombstones.py`).

That happens after TOMBSTONE_MS, on the full hour, so that the maps of all devices and releases change at about the same
time. The *floor* of a map is the stamp below which it holds no tombstones.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.clock import LOGICAL_BITS
from flockmq_broker.mesh.limits import TOMBSTONE_MS

__all__ = ["horizon_of"]

_HOUR: Final = (3600 * 1000) << LOGICAL_BITS


def horizon_of(clock: int) -> int:
    """Return the clock below which tombstones are removed at `clock`."""
    return max(clock - clock % _HOUR - (TOMBSTONE_MS << LOGICAL_BITS), 0)
