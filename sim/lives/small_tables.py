"""Shrinks two limits of the present release, so that a life evicts with dozens of topics instead of 40,000."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from flockmq_agent.fleet.readings import replica
from flockmq_agent.world.views import view
from flockmq_broker.mesh.retained_map import retained_map

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["READINGS_MAX", "TOMBSTONES_MAX", "small_tables"]

TOMBSTONES_MAX: Final = 40
"""More than a life deletes without the step `evict`."""
READINGS_MAX: Final = 6
"""More than a board reports without the step `crowd`."""


@contextmanager
def small_tables() -> Iterator[None]:
    """Let a retained map hold TOMBSTONES_MAX tombstones, and a world READINGS_MAX readings of each device."""
    with (
        patch.multiple(retained_map, RETAINED_ENTRIES_MAX=0, TOMBSTONES_MIN=TOMBSTONES_MAX),
        patch.object(view, "READINGS_PER_DEVICE_MAX", READINGS_MAX),
        patch.object(replica, "READINGS_PER_DEVICE_MAX", READINGS_MAX),
    ):
        yield
