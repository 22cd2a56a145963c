"""Observed-remove set without tombstones: if one replica adds an element while another removes it, the element stays.

Theory of operation. Every addition gets a dot, (replica, number), that is never used again. A set has its elements,
each with the dots that keep it, and a context: for each replica, the number of its dots that were seen. A dot in the
context that keeps no element was removed, and nothing else is stored about it. A join keeps a dot that both sides
hold, and a dot that one side holds and the other has not seen:

    held here   held there   seen there      joined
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
"""(replica, number from 1)."""


class OrSet(msgspec.Struct, frozen=True):
    """The set. Immutable: `add`, `remove` and `join` return a new one."""

    elements: Mapping[str, frozenset[Dot]] = {}
    """By element: the dots that keep it, at least one."""
    context: Mapping[str, int] = {}
    """By replica: how many of its dots were seen."""

    @property
    def value(self) -> frozenset[str]:
        """The elements."""
        return frozenset(self.elements)

    def add(self, replica: str, element: str) -> "OrSet":
        """Add an element. The new dot replaces all that kept it before."""
        number = self.context.get(replica, 0) + 1
        return OrSet(
            {**self.elements, element: frozenset([(replica, number)])},
            {**self.context, replica: number},
        )

    def remove(self, element: str) -> "OrSet":
        """Remove an element, as far as this set has seen it; it may be absent."""
        kept = {name: dots for name, dots in self.elements.items() if name != element}
        return OrSet(kept, self.context)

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
        """Return the set with each replica's dots up to its highest in `upto`. Joining it affects no other dots."""
        last = dict(sorted(upto))
        context = {
            name: min(seen, last[name]) for name, seen in self.context.items() if name in last
        }
        elements = {
            element: kept
            for element, dots in self.elements.items()
            if (kept := frozenset(dot for dot in dots if dot[1] <= context.get(dot[0], 0)))
        }
        return OrSet(elements, context)

    def covers(self, other: "OrSet") -> bool:
        """Return whether a join with `other` would change nothing."""
        return self.join(other) == self

    def unseen(self, dots: frozenset[Dot]) -> frozenset[Dot]:
        """Return those of `dots` that are outside this set's context."""
        return frozenset(dot for dot in dots if dot[1] > self.context.get(dot[0], 0))

    def canonical(self) -> bytes:
        """Return equal bytes for equal sets."""
        elements = [(element, sorted(dots)) for element, dots in sorted(self.elements.items())]
        return msgspec.json.encode((elements, sorted(self.context.items())))
