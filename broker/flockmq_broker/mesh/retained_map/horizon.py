"""Computes the *tombstone horizon*: the stamp below which the retained map holds no tombstones.

Older tombstones are compacted (`compacted_tombstones.py`). The horizon is TOMBSTONE_MS in the past, and moves on the
full hour, so that the maps of all devices and releases change at about the same time.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.limits import TOMBSTONE_MS

_HOUR: Final = (3600 * 1000) << LOGICAL_BITS


def horizon_of(clock: int) -> int:
    """Return the tombstone horizon at the time `clock`."""
    return max(clock - clock % _HOUR - (TOMBSTONE_MS << LOGICAL_BITS), 0)
