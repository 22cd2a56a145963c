"""Scan-resistant eviction for bounded tables: one-off keys are evicted before long-lived ones.

Passing phones, test programs and misspelt names appear briefly. They must neither occupy slots for ever nor displace
keys that are in use. So after its last use a key is protected for as long as it had been in use, but at most for
`PROTECTION_MAX_NS`. When the table is full, the key whose protection ends first is evicted. An evicted key that is used
again gets a new slot. This module does no I/O.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush, heapreplace
from itertools import takewhile
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

PROTECTION_MAX_NS: Final = 7 * 24 * 3_600 * 1_000_000_000
"""A week, so that equipment that is switched off at weekends keeps its slot. The value is an estimate."""


def describe_common_prefix(names: Iterable[str]) -> str:
    """Describe the prefix that most of these names share, for diagnostics; empty if there are no names."""
    ordered = sorted(names)
    if not ordered:
        return ""
    first, last = ordered[len(ordered) // 4], ordered[-1 - len(ordered) // 4]
    same = takewhile(lambda pair: pair[0] == pair[1], zip(first, last, strict=False))
    start = "".join(letter for letter, _ in same)  # all names between the quartiles share it
    return f"most begin with {start}" if start else f"such as {first}"


def stays_until(first_ns: int, last_ns: int) -> int:
    """Return when the protection ends for a key with these times of first and last use."""
    return last_ns + min(last_ns - first_ns, PROTECTION_MAX_NS)


class EvictionPolicy:
    """The keys of a bounded table, with the eviction policy above.

    Args:
        capacity: The maximum number of keys.
    """

    __slots__ = ("_capacity", "_heap", "_usage")

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._usage: dict[str, tuple[int, int]] = {}
        """Times of first and last use, by key."""
        self._heap: list[tuple[int, str]] = []
        """Heap of (end of protection, key). It is built on first need, and its times are updated lazily."""

    def __len__(self) -> int:
        return len(self._usage)

    def __contains__(self, name: str) -> bool:
        return name in self._usage

    def __iter__(self) -> Iterator[str]:
        return iter(self._usage)

    def use(self, name: str, now_ns: int) -> str | None:
        """Record a use of a key, and return the key that was evicted to make room for it, if any."""
        usage, evicted = self._usage.get(name), None
        if usage is None:
            if len(self._usage) >= self._capacity:
                evicted = self.eviction_candidate()
                del self._usage[evicted]
            if self._heap:
                heappush(self._heap, (now_ns, name))
        self._usage[name] = (now_ns if usage is None else usage[0], now_ns)
        return evicted

    def eviction_candidate(self) -> str:
        """Return the key that would be evicted next."""
        heap = self._heap
        if not heap or len(heap) > 2 * len(self._usage):
            heap[:] = [(self.stays_until(name), name) for name in self._usage]
            heapify(heap)
        while True:
            until, name = heap[0]
            if name not in self._usage:
                heappop(heap)
            elif until == self.stays_until(name):
                return name
            else:  # the key was used after it was pushed
                heapreplace(heap, (self.stays_until(name), name))

    def stays_until(self, name: str) -> int:
        """Return when the protection of a key in the table ends."""
        return stays_until(*self._usage[name])

    def last_used(self, name: str) -> int:
        """Return when a key in the table was last used."""
        return self._usage[name][1]

    def remove(self, name: str) -> None:
        """Remove a key from the table, if it is present."""
        self._usage.pop(name, None)
