"""Connection quota, with reserved slots for neighbours and operators.

Neighbours and operators can connect however many ordinary clients there are. A client without a slot gets CONNACK 3.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.server.limits import Limits

COMMANDS_PREFIX: Final = "flockmq-"
"""Prefix of the client ids of flockmq's own commands."""


class SlotKind(Enum):
    """The kind of a connection slot, by the clients that may use it."""

    CLIENT = "client"
    NEIGHBOUR = "neighbour"
    OPERATOR = "operator"
    """For operators, by certificate or password, and for flockmq's commands on the device itself."""


class ConnectionSlots:
    """Counts the connection slots in use at one broker."""

    def __init__(self, limits: Limits) -> None:
        self._quota = {
            SlotKind.CLIENT: limits.connections_max,
            SlotKind.NEIGHBOUR: limits.neighbours_max,
            SlotKind.OPERATOR: limits.operators_max,
        }
        self._in_use: Counter[SlotKind] = Counter()

    def take(self, kind: SlotKind, *, replaces: bool = False) -> SlotKind | None:
        """Take an ordinary slot, or else a reserved slot of this kind. Return None if neither is free.

        A connection that `replaces` another always gets a slot, since the old connection is about to release its own.
        """
        for slot in (SlotKind.CLIENT, kind):
            if self._in_use[slot] < self._quota[slot]:
                self._in_use[slot] += 1
                return slot
        if not replaces:
            return None
        self._in_use[kind] += 1
        return kind

    def release(self, slot: SlotKind) -> None:
        """Release a slot."""
        self._in_use[slot] -= 1
