"""Whether a device has ever had its fleet's state. Until then, a value that seems unwritten may just be missing."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.core.parts.context import PartContext

_STORED: Final = "awaits first sync"
"""The name of the stored value that a new board has until it has caught up, so that a restart does not end the wait."""


class FirstSync:
    """The first synchronisation of one device. Only a board that starts empty and expects neighbours waits for it."""

    def __init__(self, context: PartContext) -> None:
        self._node = node = context.node
        self._is_stored = bool(node.stored_values.restored(_STORED))
        self._expects_neighbours = context.config.expects_neighbours
        self._is_awaited = self._is_stored or node.joining

    def is_done(self) -> bool:
        """Return whether the device has caught up with a neighbour, or need not. Call this regularly."""
        node = self._node
        if not self._is_awaited:
            return True
        neighbours = node.progress().neighbours
        self._is_awaited = not any(map(node.has_values_of, sorted(neighbours)))
        if self._is_stored != self._is_awaited:
            self._is_stored = self._is_awaited
            node.stored_values.set(_STORED, b"1" if self._is_awaited else None)
        # The world gets the last values at the end of this turn, so the next call is the first to say yes.
        return not (self._expects_neighbours or neighbours)
