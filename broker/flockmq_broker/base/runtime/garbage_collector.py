"""Tunes Python's garbage collector for a device: a large start, then many objects without cycles.

Objects that exist when the device starts serving are never scanned again (`gc.freeze`), and full collections are rare.
By default a full collection runs each time the heap grows by a quarter. It takes 22 ms for the imports of a device and
17 ms more for a full log (measured), during which nothing is served. At 2,000 messages a second this happened every few
seconds and determined the 99th percentile of latency.

Messages, bundles and logs hold no cycles, so reference counting frees them at once. Objects that do (tasks, exceptions)
die young, and the frequent young collections find them. The others stay until the next full collection.

Memory that was freed during the start goes back to the kernel as well. glibc keeps it while anything behind it is in
use: 28 MB after a kill, when a device reads all of its journals (measured).
"""

from __future__ import annotations

import gc
from typing import Final

from flockmq_broker.base.runtime.libc import libc

__all__ = ["tune_gc"]

YOUNG: Final = 250
"""New objects between two collections of the youngest generation: 0.05 ms each, and every tenth one 0.3 ms. With 2,000
it was 0.4 and 3.5 ms, for the same total: 1 % of the time at 5,000 messages a second. The share in the 99th percentile
of decision latency fell from 0.65 to 0.42 ms (measured)."""
MIDDLE: Final = 10
"""Young collections before one that includes their survivors."""
FULL: Final = 4_000
"""A full collection per ten million objects: about one an hour at 2,000 messages a second."""


def tune_gc() -> None:
    """Tune the collector and give back free memory. Call it once, when the device starts serving."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG, MIDDLE, FULL)
    trim = getattr(libc(), "malloc_trim", None)  # other C libraries have none
    if trim is not None:
        trim(0)
