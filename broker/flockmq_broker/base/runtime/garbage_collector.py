"""Tunes Python's garbage collector for a device: a large heap at start, then many objects without cycles.

Objects that exist when the device starts serving are never scanned again (`gc.freeze`), and full collections are rare.
By default a full collection runs each time the heap grows by a quarter. It takes 22 ms for the imports of a device and
17 ms more for a full log (measured), during which nothing is served. At 2,000 messages a second this would happen every
few seconds and determine the 99th percentile of latency.

Messages, bundles and logs hold no cycles, so reference counting frees them at once. Objects with cycles (tasks,
exceptions) mostly die young, and the frequent young collections find them. The rest stay until the next full
collection.

Memory that was freed during the start is also returned to the kernel (`heap.py`): 28 MB after a kill, when a device
reads all of its journals (measured).
"""

from __future__ import annotations

import gc
from typing import Final

from flockmq_broker.base.runtime.heap import return_free_memory

YOUNG: Final = 250
"""Allocations between two collections of the youngest generation. Each takes 0.05 ms, and every tenth 0.3 ms. With
2,000 they take 0.4 and 3.5 ms, for the same total: 1 % of the time at 5,000 messages a second. The collector's share of
the 99th percentile of decision latency is 0.42 ms instead of 0.65 ms (measured)."""
MIDDLE: Final = 10
"""Young collections between two collections of the middle generation."""
FULL: Final = 4_000
"""A full collection per ten million objects: about one an hour at 2,000 messages a second."""


def tune_gc() -> None:
    """Tune the collector and give back free memory. Call it once, when the device starts serving."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG, MIDDLE, FULL)
    return_free_memory()
