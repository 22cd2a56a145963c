"""Tracks a device's first contact with its fleet after a start.

A device without stored state *joins*: it takes what its neighbours already have as history, not as news. That ends with
the first complete digest of a neighbour that is not joining itself, or JOIN_WAIT_MS after the first link.

A new program has no history to bring. So a device that is still alone after JOIN_WAIT_MS lets such a program finish
joining at once. The device itself keeps joining, since its fleet may still appear.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import JOIN_WAIT_MS, MS

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState


class Startup:
    """Knows whether this device has met a neighbour since its start, and whether it is still joining."""

    __slots__ = (
        "_join_until_ns",
        "_new_programs",
        "_started_ns",
        "has_linked",
        "is_joining",
        "is_new_board",
    )

    def __init__(self, device: str, restored: RestoredState, now_ns: int) -> None:
        self.is_new_board = all(origin == device for origin, _ in restored.passed)
        """Whether the device had no other device's bundles at its start, even if it has run alone before."""
        self.has_linked = False
        """Whether a neighbour's hello has arrived since the start."""
        self.is_joining = restored.first_boot
        self._join_until_ns: int | None = None
        self._started_ns = now_ns
        self._new_programs: set[str] = set()
        """The programs that finish joining before this device does. It gains names for JOIN_WAIT_MS at most."""

    def on_link_up(self, now_ns: int) -> None:
        """Start the time limit of joining, if this is the first link."""
        if self.is_joining and self._join_until_ns is None:
            self._join_until_ns = now_ns + JOIN_WAIT_MS * MS

    def on_hello(self) -> None:
        """Record that a neighbour's hello was accepted."""
        self.has_linked = True

    def on_joining_program(self, name: str, now_ns: int) -> None:
        """Record that a program is joining too, while no other device is linked."""
        if self.is_joining and now_ns >= self._started_ns + JOIN_WAIT_MS * MS:
            self._new_programs.add(name)

    def is_settled_for(self, name: str) -> bool:
        """Return whether a neighbour may take this device's digests as the fleet's history."""
        return not self.is_joining or name in self._new_programs

    def may_bring_history(self, name: str) -> bool:
        """Return whether a neighbour's settled digests can end this device's joining."""
        return name not in self._new_programs

    def on_settled_digest(self) -> None:
        """End joining, since a neighbour has listed all streams of the fleet."""
        self.is_joining = False

    def on_timer(self, now_ns: int) -> None:
        """End joining if its time is up."""
        if self._join_until_ns is not None and now_ns >= self._join_until_ns:
            self.is_joining = False
