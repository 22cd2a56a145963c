"""Reduced limits for one run, so that a few hundred messages reach every limit of the mesh.

The values respect the assertions in `limits.py`. They are patched into all modules of the mesh, and the originals are
restored afterwards.
"""

from __future__ import annotations

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh import limits

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["SMALL", "tightened"]

SMALL: Final = {
    "LOG_BUNDLES_MAX": 60,
    "LOG_BYTES_MAX": 200_000,
    "OBSOLETE_BUNDLES_MAX": 4,
    "WAITING_BUNDLES_MAX": 8,
    "WAITING_BYTES_MAX": 100_000,
    "BEHIND_BYTES": 200,
    "OUTBOX_BUNDLES_MAX": 8,
    "OUTBOX_BYTES_MAX": 50_000,
    "TURN_BYTES_MAX": 12_000,
    "RETAINED_TOPICS_MAX": 12,
    "RETAINED_MERGED_TOPICS_MAX": 24,
    "RETAINED_ENTRIES_MAX": 24,
    "TOMBSTONES_MIN": 6,
    "CONTROL_RECORDS_MAX": 64,
    "DIGEST_ENTRIES_MAX": 4,
    "REQUEST_RANGES_MAX": 3,
    "RANGES_MAX": 6,
    "RANGE_LIST_MAX": 2,
    "UNICAST_FLIGHTS_MAX": 2,
    "UNICAST_RELAYED_MAX": 4,
    "RECORDS_MAX": 16,
    "FRAME_RECORDS": 16,
    "BEST_EFFORT_TOPICS_MAX": 64,
    # Simulated payloads are mostly dots. If small bundles were compressed, they would never fill a queue.
    "COMPRESS_BYTES_MIN": 1_024,
}


_LANES: Final = 5
"""The number of reliable streams that a device may have."""


@contextmanager
def tightened(*, wanted: bool, devices: int) -> Iterator[None]:
    """Run with small limits if `wanted`. A full digest of all devices still fits into the control queue."""
    if not wanted:
        yield
        return
    before = [
        (module, name, getattr(module, name))
        for path, module in sorted(sys.modules.items())
        if path.startswith("flockmq_broker.mesh")
        for name in SMALL
        if hasattr(module, name)
    ]
    assert {name for _, name, _ in before} == set(SMALL), "a limit has another name now"
    assert all(value == getattr(limits, name) for _, name, value in before)
    entries = 2 * devices * _LANES // SMALL["CONTROL_RECORDS_MAX"]
    small = SMALL | {"DIGEST_ENTRIES_MAX": max(SMALL["DIGEST_ENTRIES_MAX"], entries)}
    try:
        for module, name, _ in before:
            setattr(module, name, small[name])
        yield
    finally:
        for module, name, value in before:
            setattr(module, name, value)
