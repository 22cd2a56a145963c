"""Places: the squares of ground that robots search and claim. This module does no I/O.

A place's id says where it is. So a claim of it needs no other state, and means the same on every device.
"""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.objects import FloorObject

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Point

PLACE_KIND: Final = "place"
PLACE_M: Final = 2.0
"""The side of a place. It is about what a small robot's camera sees at once, so a robot does not nibble thin strips."""
CORNER_M: Final = -0.25
"""The x and y at which the place (0, 0) begins: at the edge of the cell whose centre is the origin."""
_ID: Final = re.compile(r"(0|[1-9][0-9]{0,8})-sq([0-9]{10})\Z")
"""An `ObjectId`, as claims need. The hashes of trackers are shorter."""


class PlaceQuery(NamedTuple):
    """The places that one model input asks for."""

    rows: int
    unsearched_s: float
    range_m: float = math.inf
    skips_taken: bool = False


def place_id(column: int, row: int) -> str:
    """Return the id of the place that is `column` places east and `row` places north of the origin."""
    return f"{_unsigned(column)}-sq{_unsigned(row):010d}"


def place_named(object_id: str) -> tuple[int, int] | None:
    """Return the column and row of a place; None if an id is not that of a place."""
    match = _ID.match(object_id)
    return (_signed(int(match[1])), _signed(int(match[2]))) if match else None


def centre_of(column: int, row: int) -> Point:
    """Return the centre of a place."""
    return CORNER_M + (column + 0.5) * PLACE_M, CORNER_M + (row + 0.5) * PLACE_M


def place_object(object_id: str, frame: str) -> FloorObject | None:
    """Return a place as an object at its centre; None if an id is not that of a place."""
    square = place_named(object_id)
    return square and FloorObject(object_id, PLACE_KIND, frame, *centre_of(*square), 0, 0, 0, (), 0)


def _unsigned(number: int) -> int:
    """Return the zigzag code of an integer: 0, -1, 1 and -2 become 0, 1, 2 and 3."""
    return 2 * number if number >= 0 else -2 * number - 1


def _signed(code: int) -> int:
    return ~(code // 2) if code % 2 else code // 2
