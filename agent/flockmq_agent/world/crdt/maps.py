"""CRDT maps: `NewestMap` keeps the newest register of each key, `JoinMap` the join of its writers' replicas.

A full `NewestMap` keeps the entries with the greatest weight. Weights only grow, so an entry that was evicted by
`entries_max` heavier ones could never return, in whatever order they arrive. That keeps the bounded map a valid join.
The same register must always be given the same weight. Removed keys are returned to the caller.
"""

from collections.abc import Iterable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from typing import Generic, Protocol, Self, TypeVar

import msgspec

from flockmq_agent.world.crdt.registers import Register

ValueT = TypeVar("ValueT")

SPARE_ITEMS = 256
"""Stale heap items, left by removed keys, that even a small map tolerates before it rebuilds its heap."""

Weight = tuple[int, int, str]
"""Eviction priority: a full map keeps the entries with greater weights. Equal weights are ordered by key."""


class WeightedEntry(msgspec.Struct, Generic[ValueT], frozen=True, gc=False):
    """A key's register and weight in a `NewestMap`."""

    register: Register[ValueT]
    """The newest register so far."""
    weight: Weight
    """The key's eviction priority: the greatest weight of any register that was put under the key."""


class NewestMap(Generic[ValueT]):
    """Keeps the newest register of each key, tombstones included. Mutable and bounded.

    Args:
        entries_max: `pop_excess` removes entries beyond this number.
    """

    __slots__ = ("_by_weight", "_entries", "entries_max")

    def __init__(self, entries_max: int) -> None:
        self.entries_max = entries_max
        self._entries: dict[str, WeightedEntry[ValueT]] = {}
        # A lazy min-heap with an item for each key. Updates do not touch it: an outdated weight is corrected when its
        # item reaches the top. Removed keys may still have items.
        self._by_weight: list[tuple[Weight, str]] = []

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: str) -> bool:
        return key in self._entries

    def get(self, key: str) -> Register[ValueT] | None:
        """Return the newest register of a key; None if there is none."""
        entry = self._entries.get(key)
        return None if entry is None else entry.register

    def entry(self, key: str) -> WeightedEntry[ValueT] | None:
        """Return the register and the weight of a key; None if there is none."""
        return self._entries.get(key)

    def items(self) -> list[tuple[str, WeightedEntry[ValueT]]]:
        """Return all entries, sorted by key."""
        return sorted(self._entries.items(), key=_key_of)

    def put(self, key: str, register: Register[ValueT], weight: Weight) -> bool:
        """Store `register` if it is newer, and return whether it was.

        The map may then have one entry too many, which `pop_excess` removes.
        """
        stored = self._entries.get(key)
        if stored is None:
            self._entries[key] = WeightedEntry(register, weight)
            heappush(self._by_weight, (weight, key))
            return True
        newer = register.version > stored.register.version or register.is_newer_than(
            stored.register
        )
        heavier = weight > stored.weight
        if newer or heavier:
            self._entries[key] = WeightedEntry(
                register if newer else stored.register, weight if heavier else stored.weight
            )
        return newer

    def has_excess(self) -> bool:
        """Return whether the map has more than `entries_max` entries."""
        return len(self._entries) > self.entries_max

    def pop_excess(self) -> Iterator[str]:
        """Remove the entries beyond `entries_max`, least weight first, and yield their keys."""
        while len(self._entries) > self.entries_max:
            self._least()
            yield self._pop()

    def pop_until(self, first: int) -> Iterator[str]:
        """Remove the entries whose weight has a first element of at most `first`, and yield their keys."""
        while self._entries and self._least()[0] <= first:
            yield self._pop()

    def remove(self, keys: Iterable[str]) -> None:
        """Remove entries."""
        for key in keys:
            del self._entries[key]
        if len(self._by_weight) > 2 * len(self._entries) + SPARE_ITEMS:
            self._by_weight = [(entry.weight, key) for key, entry in self._entries.items()]
            heapify(self._by_weight)

    def _least(self) -> Weight:
        """Return the least weight, first discarding or correcting stale items until its item is on top of the heap."""
        while True:
            weight, key = self._by_weight[0]
            entry = self._entries.get(key)
            if entry is None:
                heappop(self._by_weight)
            elif entry.weight == weight:
                return weight
            else:
                heapreplace(self._by_weight, (entry.weight, key))

    def _pop(self) -> str:
        key = heappop(self._by_weight)[1]
        del self._entries[key]
        return key


def _key_of(item: tuple[str, object]) -> str:
    return item[0]


class Replica(Protocol):
    """The values that a `JoinMap` can join."""

    def join(self, other: "Self", /) -> "Self":
        """Return the join of both replicas."""

    def covers(self, other: "Self", /) -> bool:
        """Return whether a join with `other` would change nothing."""


ReplicaT = TypeVar("ReplicaT", bound=Replica)


class JoinMap(Generic[ReplicaT]):
    """Keeps the join of all writers' replicas for each key. Mutable; the caller must bound the number of keys."""

    __slots__ = ("_joined", "_replicas")

    def __init__(self) -> None:
        self._replicas: dict[str, dict[str, ReplicaT]] = {}
        self._joined: dict[str, ReplicaT] = {}

    def get(self, key: str) -> ReplicaT | None:
        """Return the join of all replicas of `key`, or None."""
        return self._joined.get(key)

    def replica(self, key: str, writer: str) -> ReplicaT | None:
        """Return one writer's replica of `key`, or None."""
        return self._replicas.get(key, {}).get(writer)

    def replicas(self, key: str) -> Iterable[ReplicaT]:
        """Return the replicas of `key`, one for each writer."""
        return self._replicas.get(key, {}).values()

    def put(self, key: str, writer: str, replica: ReplicaT | None) -> None:
        """Replace the replica of `writer`, or remove it if `replica` is None."""
        replicas = self._replicas.setdefault(key, {})
        before = replicas.pop(writer, None)
        if replica is not None:
            replicas[writer] = replica
        if not replicas:
            self._replicas.pop(key)
            self._joined.pop(key, None)
        elif replica is not None and (before is None or replica.covers(before)):
            # The usual case: the replica has only grown, so joining it with the old result is enough.
            joined = self._joined.get(key)
            self._joined[key] = replica if joined is None else joined.join(replica)
        else:
            self._joined[key] = self._join_all(replicas)

    @staticmethod
    def _join_all(replicas: dict[str, ReplicaT]) -> ReplicaT:
        joined = list(replicas.values())
        # Join in pairs: joining one after the other would copy a growing result each time.
        while len(joined) > 1:
            rest = joined[len(joined) & ~1 :]
            pairs = zip(joined[::2], joined[1::2], strict=False)
            joined = [one.join(other) for one, other in pairs] + rest
        return joined[0]
