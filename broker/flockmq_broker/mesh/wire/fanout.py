"""Marks the bundles with *limited fan-out*, which take fewer links than others of their lane.

On an urgent lane, such a bundle follows its origin's tree instead of being flooded. On a best-effort lane, it is
withheld from the neighbours that have muted its topics (`muting.py`). The header has no spare field, so its stamp
carries the mark. The integrity tag thus covers the mark.

An urgent bundle with this mark may also wait for a tick, since a track report has brought its news already. An *update*
has no such report, so its fan-out is limited, but it never waits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header

FULL_FANOUT: Final = 0
LIMITED_FANOUT: Final = 0x7FFF
"""The logical counter in a header's clock that limits the fan-out of a bundle. It is the highest
value that does not already mark a will or a large value."""
UPDATE: Final = 0x7FFE
_COUNTER_MASK: Final = 0xFFFF
_EITHER_MASK: Final = 0xFFFE
"""A mask that maps the clock counters LIMITED_FANOUT and UPDATE to one value, so that one comparison detects either."""


def marked_stamp(clock: int, mark: int) -> int:
    """Return `clock` with the forwarding mode `mark` as its logical counter, for the header of an expiring bundle.

    If the counter already exceeds `mark`, the bundle stays unmarked (FULL_FANOUT).
    """
    counter = clock & _COUNTER_MASK
    if mark and counter <= mark:
        return clock - counter + mark
    return (clock | LIMITED_FANOUT) + 1 if counter & _EITHER_MASK == UPDATE else clock


def has_limited_fanout(header: Header) -> bool:
    """Return whether a bundle has the mark LIMITED_FANOUT or UPDATE. Only expiring bundles can be marked."""
    return header.lifetime_ms > 0 and header.clock & _EITHER_MASK == UPDATE


def mark_of(header: Header) -> int:
    """Return the forwarding mode that a bundle's stamp encodes: FULL_FANOUT, LIMITED_FANOUT or UPDATE."""
    counter = header.clock & _COUNTER_MASK
    return counter if header.lifetime_ms and counter & _EITHER_MASK == UPDATE else FULL_FANOUT
