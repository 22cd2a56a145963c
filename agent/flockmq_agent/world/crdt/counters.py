"""Counters that several replicas change concurrently: G-counter (up only) and PN-counter (up and down).

A replica is one writer in one incarnation, and its own numbers only grow. A writer that lost its numbers with its
disk continues under a new replica name, and the old numbers stay in the join. Source: Shapiro et al. 2011,
state-based counters; join by each replica's maximum, as in Pekko.
"""

from collections.abc import Iterator, Mapping

import msgspec


class GCounter(msgspec.Struct, frozen=True):
    """A grow-only counter. It is immutable: `increment` and `join` return a new counter."""

    replicas: Mapping[str, int] = {}
    """Count of each replica, 0 or more."""

    @property
    def value(self) -> int:
        """The sum over all replicas."""
        return sum(self.replicas.values())

    def increment(self, replica: str, by: int = 1) -> "GCounter":
        """Add `by` to the count of `replica`.

        Raises:
            ValueError: `by` is negative.
        """
        if by < 0:
            raise ValueError(f"a G-counter cannot count {by}; use a PN-counter to count down")
        return GCounter({**self.replicas, replica: self.replicas.get(replica, 0) + by})

    def join(self, other: "GCounter") -> "GCounter":
        """Merge two counters by taking the greater count of each replica."""
        joined = dict(self.replicas)
        for replica, number in other.replicas.items():
            if number >= joined.get(replica, 0):
                joined[replica] = number
        return GCounter(joined)

    def covers(self, other: "GCounter") -> bool:
        """Return whether a join with `other` would change nothing."""
        mine = self.replicas
        return all(mine.get(replica, -1) >= number for replica, number in other.replicas.items())

    def canonical(self) -> bytes:
        """Return equal bytes for equal counters."""
        return msgspec.json.encode(sorted(self.replicas.items()))


class PnCounter(msgspec.Struct, frozen=True):
    """Counts up and down with one G-counter each."""

    up: GCounter = GCounter()
    down: GCounter = GCounter()

    @classmethod
    def of(cls, replicas: Mapping[str, tuple[int, int]]) -> "PnCounter":
        """Create a counter from each replica's sum of increments and sum of decrements, both 0 or more."""
        return cls(
            GCounter({replica: pair[0] for replica, pair in replicas.items()}),
            GCounter({replica: pair[1] for replica, pair in replicas.items()}),
        )

    @property
    def value(self) -> int:
        """Increments minus decrements over all replicas."""
        return self.up.value - self.down.value

    def replicas(self) -> Iterator[tuple[str, tuple[int, int]]]:
        """Yield (replica, (sum of increments, sum of decrements)), sorted by replica."""
        for replica in sorted({*self.up.replicas, *self.down.replicas}):
            yield replica, (self.up.replicas.get(replica, 0), self.down.replicas.get(replica, 0))

    def add(self, replica: str, by: int) -> "PnCounter":
        """Add `by` to the count of `replica`; a negative number counts down."""
        if by < 0:
            return PnCounter(self.up, self.down.increment(replica, -by))
        return PnCounter(self.up.increment(replica, by), self.down)

    def join(self, other: "PnCounter") -> "PnCounter":
        """Return the join of both counters."""
        return PnCounter(self.up.join(other.up), self.down.join(other.down))

    def covers(self, other: "PnCounter") -> bool:
        """Return whether a join with `other` would change nothing."""
        return self.up.covers(other.up) and self.down.covers(other.down)

    def canonical(self) -> bytes:
        """Return equal bytes for equal counters."""
        return self.up.canonical() + self.down.canonical()
