"""Marks the bundles that take fewer links than others of their lane.

A *narrow* urgent bundle follows its origin's tree instead of being flooded. A narrow best-effort bundle is withheld
from the neighbours that have muted its topics (`interest/`). The header has no spare field, so its stamp carries the
mark. The integrity tag thus covers the mark, and earlier releases pass it on without heeding it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header

__all__ = ["is_narrow", "narrow_stamp", "wide_stamp"]

_COUNTER_MASK: Final = 0xFFFF
_MARK: Final = 0x7FFF
"""The highest counter that is neither a will's nor a large value's."""


def narrow_stamp(clock: int) -> int:
    """Return the header's stamp for a narrow bundle. A counter that is beyond the mark leaves the bundle unmarked."""
    return clock | _MARK if clock & _COUNTER_MASK <= _MARK else clock


def wide_stamp(clock: int) -> int:
    """Return `clock`, or the stamp after it if its counter happens to be the mark."""
    return clock + 1 if clock & _COUNTER_MASK == _MARK else clock


def is_narrow(header: Header) -> bool:
    """Return whether a bundle is narrow. Only bundles that expire can be."""
    return header.lifetime_ms > 0 and header.clock & _COUNTER_MASK == _MARK
