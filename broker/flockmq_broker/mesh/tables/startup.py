"""Tracks a device's first contact with its fleet after a start.

A device without stored state *joins*: it takes what its neighbours already have as history, not as news. That ends with
the first complete digest of a neighbour that is not joining itself, or JOIN_WAIT_MS after the first link.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import JOIN_WAIT_MS, MS

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState


class Startup:
    """Knows whether this device has met a neighbour since its start, and whether it is still joining."""

    __slots__ = ("_join_until_ns", "has_linked", "is_joining", "is_new_board")

    def __init__(self, device: str, restored: RestoredState) -> None:
        self.is_new_board = all(origin == device for origin, _ in restored.passed)
        """Whether the device had no other device's bundles at its start, even if it has run alone before."""
        self.has_linked = False
        """Whether a neighbour's hello has arrived since the start."""
        self.is_joining = restored.first_boot
        self._join_until_ns: int | None = None

    def on_link_up(self, now_ns: int) -> None:
        """Start the time limit of joining, if this is the first link."""
        if self.is_joining and self._join_until_ns is None:
            self._join_until_ns = now_ns + JOIN_WAIT_MS * MS

    def on_hello(self) -> None:
        """Record that a neighbour's hello was accepted."""
        self.has_linked = True

    def on_settled_digest(self) -> None:
        """End joining, since a neighbour has listed all streams of the fleet."""
        self.is_joining = False

    def on_timer(self, now_ns: int) -> None:
        """End joining if its time is up."""
        if self._join_until_ns is not None and now_ns >= self._join_until_ns:
            self.is_joining = False
