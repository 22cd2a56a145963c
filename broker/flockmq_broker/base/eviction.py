"""Who keeps a place in a table with a limit: what is used stays, and what was not used again goes.

Passing phones, test programs and misspelt names come once or for a while. They must neither keep their places for ever
nor push out what is in use. So each entry may stay for as long after its last use as it was in use before, but at most
`STAYS_NS`. When the table is full, the entry goes whose time is over first. If it is used after all, it gets a place
again. Pure.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush, heapreplace
from itertools import takewhile
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

__all__ = ["Regulars", "crowd_of", "stays_until"]

STAYS_NS: Final = 7 * 24 * 3_600 * 1_000_000_000
"""A week: what is switched off at weekends returns to its place. Guess."""


def crowd_of(names: Iterable[str]) -> str:
    """Return what most names in a table have in common, for people; empty if there are none."""
    ordered = sorted(names)
    if not ordered:
        return ""
    first, last = ordered[len(ordered) // 4], ordered[-1 - len(ordered) // 4]
    same = takewhile(lambda pair: pair[0] == pair[1], zip(first, last, strict=False))
    start = "".join(letter for letter, _ in same)  # all names between them have it
    return f"most begin with {start}" if start else f"such as {first}"


def stays_until(first_ns: int, last_ns: int) -> int:
    """Return until when an entry may stay that was in use from the first to the last of these times."""
    return last_ns + min(last_ns - first_ns, STAYS_NS)


class Regulars:
    """The names in a table with a limit.

    Args:
        places: How many there may be.
    """

    __slots__ = ("_order", "_places", "_used")

    def __init__(self, places: int) -> None:
        self._places = places
        self._used: dict[str, tuple[int, int]] = {}
        """When each was used first and last."""
        self._order: list[tuple[int, str]] = []
        """A heap of all names by the time until which they might stay when last looked at; empty until it is needed."""

    def __len__(self) -> int:
        return len(self._used)

    def __contains__(self, name: str) -> bool:
        return name in self._used

    def __iter__(self) -> Iterator[str]:
        return iter(self._used)

    def use(self, name: str, now_ns: int) -> str | None:
        """Note that a name is used, and return the one that loses its place for it; None if none does."""
        known, gone = self._used.get(name), None
        if known is None:
            if len(self._used) >= self._places:
                gone = self.next_to_go()
                del self._used[gone]
            if self._order:
                heappush(self._order, (now_ns, name))
        self._used[name] = (now_ns if known is None else known[0], now_ns)
        return gone

    def next_to_go(self) -> str:
        """Return the name that would lose its place now."""
        order = self._order
        if not order or len(order) > 2 * len(self._used):
            order[:] = [(self.stays_until(name), name) for name in self._used]
            heapify(order)
        while True:
            until, name = order[0]
            if name not in self._used:
                heappop(order)
            elif until == self.stays_until(name):
                return name
            else:  # it was used since then
                heapreplace(order, (self.stays_until(name), name))

    def stays_until(self, name: str) -> int:
        """Return until when a name that has a place may stay."""
        return stays_until(*self._used[name])

    def last_used(self, name: str) -> int:
        """Return when a name that has a place was used last."""
        return self._used[name][1]

    def remove(self, name: str) -> None:
        """Free the place of a name. Harmless if it has none."""
        self._used.pop(name, None)
