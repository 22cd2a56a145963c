"""Observed-remove set without tombstones: if one replica adds an element while another removes it, the element stays.

Theory of operation. Every addition gets a dot, (replica, number), that is never used again. A set has its elements,
each with the dots that keep it, and a context: for each replica, the number of its dots that were seen. A dot in the
context that keeps no element was removed, and nothing else is stored about it. A join keeps a dot that both sides
hold, and a dot that one side holds and the other has not seen:

    in ours     in theirs    seen there      joined
    yes         yes          -               kept
    yes         no           no              kept: the other side has not seen it yet
    yes         no           yes             dropped: the other side removed it

A replica must number its additions 1, 2, 3 without gaps, no other writer may use its name, and dots must be within the
context. If that is violated, elements may vanish, but devices that join the same sets still agree.

Source: Bieniusa et al. 2012 (arXiv 1210.3368); Pekko `ORSet.scala`, `riak_dt_orswot.erl`.
"""

from collections.abc import Iterable, Mapping

import msgspec

Dot = tuple[str, int]
"""The unique tag of one addition to a set: the replica's name and its sequence number, which starts at 1."""


class OrSet(msgspec.Struct, frozen=True):
    """An observed-remove set. It is immutable: `add`, `remove` and `join` return a new set."""

    elements: Mapping[str, frozenset[Dot]] = {}
    """For each element, the tags ("dots") of its additions that have not been removed; at least one."""
    context: Mapping[str, int] = {}
    """The version vector: how many additions of each replica this set has seen."""

    @property
    def value(self) -> frozenset[str]:
        """The elements."""
        return frozenset(self.elements)

    def add(self, replica: str, element: str) -> "OrSet":
        """Add an element under a new unique tag ("dot"), which replaces the element's earlier tags."""
        number = self.context.get(replica, 0) + 1
        return OrSet(
            {**self.elements, element: frozenset([(replica, number)])},
            {**self.context, replica: number},
        )

    def remove(self, element: str) -> "OrSet":
        """Remove an element, if present. Additions that this set has not yet seen will bring the element back."""
        elements = {name: dots for name, dots in self.elements.items() if name != element}
        return OrSet(elements, self.context)

    def join(self, other: "OrSet") -> "OrSet":
        """Return the join of both sets."""
        elements = {}
        for element in {**self.elements, **other.elements}:
            mine = self.elements.get(element, frozenset())
            theirs = other.elements.get(element, frozenset())
            dots = mine  # the usual case, since successive replicas differ in few elements
            if mine != theirs:
                dots = (mine & theirs) | other.unseen(mine) | self.unseen(theirs)
            if dots:
                elements[element] = dots
        context = dict(self.context)
        for replica, number in other.context.items():
            context[replica] = max(number, context.get(replica, 0))
        return OrSet(elements, context)

    def restricted(self, upto: Iterable[Dot]) -> "OrSet":
        """Return the set limited to each replica's additions up to the last one that `upto` lists.

        Joining the result into another set affects no other additions.
        """
        last = dict(sorted(upto))
        context = {
            name: min(seen, last[name]) for name, seen in self.context.items() if name in last
        }
        elements = {
            element: covered_dots
            for element, dots in self.elements.items()
            if (covered_dots := frozenset(dot for dot in dots if dot[1] <= context.get(dot[0], 0)))
        }
        return OrSet(elements, context)

    def covers(self, other: "OrSet") -> bool:
        """Return whether a join with `other` would change nothing."""
        return self.join(other) == self

    def unseen(self, dots: frozenset[Dot]) -> frozenset[Dot]:
        """Return the addition tags among `dots` that this set has not seen, according to its version vector."""
        return frozenset(dot for dot in dots if dot[1] > self.context.get(dot[0], 0))

    def canonical(self) -> bytes:
        """Return equal bytes for equal sets."""
        elements = [(element, sorted(dots)) for element, dots in sorted(self.elements.items())]
        return msgspec.json.encode((elements, sorted(self.context.items())))
