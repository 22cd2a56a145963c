"""Tracks which devices could not reach each other, and when.

A fault separates the fleet into two groups from `begin_ns` to `end_ns`. An event published in one group cannot reach
the other in time. The groups count as separated until the first link between them is up at both ends, as reported by
the devices. If such a link survived the fault, they are joined at its end. One link is enough, since each group stays
connected.
"""

from __future__ import annotations

from dataclasses import dataclass, field


class LinkTracker:
    """Tracks which ends of links are up, and since when."""

    def __init__(self) -> None:
        self._up_ns: dict[tuple[str, str], int] = {}

    def changed(self, device: str, peer: str, at_ns: int, *, up: bool) -> None:
        """Record that a device's end of a link went up or down."""
        if up:
            self._up_ns[device, peer] = at_ns
        else:
            self._up_ns.pop((device, peer), None)

    def forget(self, device: str) -> None:
        """Remove the link ends of a killed device."""
        self._up_ns = {end: at for end, at in self._up_ns.items() if end[0] != device}

    def up(self) -> dict[tuple[str, str], int]:
        """Return the links that are up at both ends, each once, and since when."""
        return {
            (a, b): max(at_ns, self._up_ns[b, a])
            for (a, b), at_ns in self._up_ns.items()
            if a < b and (b, a) in self._up_ns
        }


@dataclass(slots=True)
class Separation:
    """A period in which `group` and the other devices were separated.

    Attributes:
        group: The devices on one side; empty if every device is separated from all others.
        begin_ns: Start of the fault.
        end_ns: End of the fault; None if it continues.
        joined_ns: When the first link between the groups was up; None if not yet.
    """

    group: frozenset[str]
    begin_ns: int
    end_ns: int | None = None
    joined_ns: int | None = field(default=None, init=False)

    def separates(self, one: str, other: str) -> bool:
        """Return whether two devices are on different sides."""
        return not self.group or (one in self.group) != (other in self.group)

    def update(self, links: LinkTracker) -> None:
        """Check whether the groups are connected again."""
        if self.end_ns is None or self.joined_ns is not None:
            return
        across = [at_ns for (a, b), at_ns in links.up().items() if self.separates(a, b)]
        if across:
            self.joined_ns = max(self.end_ns, min(across))

    def overlaps(self, one: str, other: str, from_ns: int, to_ns: int) -> bool:
        """Return whether two devices were separated at any time in this period."""
        if not self.separates(one, other) or to_ns < self.begin_ns:
            return False
        return self.joined_ns is None or from_ns <= self.joined_ns
