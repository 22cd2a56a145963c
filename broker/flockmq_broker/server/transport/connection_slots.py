"""Limits how many clients may be connected, and keeps places for neighbours and operators.

Neighbours and operators can connect however many clients there are. A client without a place gets CONNACK 3.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.server.limits import Limits

COMMANDS_PREFIX: Final = "flockmq-"
"""How the client ids of flockmq's own commands begin."""


class Place(Enum):
    """The kinds of places, by the clients that they are for."""

    CLIENT = "client"
    NEIGHBOUR = "neighbour"
    OPERATOR = "operator"
    """For operators, by certificate or password, and for flockmq's commands on the device itself."""


class Places:
    """The places of one broker."""

    def __init__(self, limits: Limits) -> None:
        self._most = {
            Place.CLIENT: limits.connections_max,
            Place.NEIGHBOUR: limits.neighbours_max,
            Place.OPERATOR: limits.operators_max,
        }
        self._taken: Counter[Place] = Counter()

    def take(self, kind: Place, *, replaces: bool = False) -> Place | None:
        """Take an ordinary place, or else one of this kind. Returns None if both are taken.

        A connection that `replaces` another one always gets a place, since that one is about to release its own.
        """
        for place in (Place.CLIENT, kind):
            if self._taken[place] < self._most[place]:
                self._taken[place] += 1
                return place
        if not replaces:
            return None
        self._taken[kind] += 1
        return kind

    def release(self, place: Place) -> None:
        """Release a place that was taken."""
        self._taken[place] -= 1
