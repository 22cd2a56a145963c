"""Which certificates count for nothing."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Self

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["RANDOM_BITS", "Revoked"]

RANDOM_BITS: Final = 62
"""At the end of a serial number. What precedes them is the same in all certificates of one key."""


class Revoked(frozenset[int]):
    """The serial numbers of revoked certificates.

    All other certificates of the same key are in it, too: also one that the authority has forgotten, since an older
    copy of its folder was restored. Those of release 0.3.0 and earlier have random numbers, so each must be named.
    """

    _keys: frozenset[int]

    def __new__(cls, serials: Iterable[int] = ()) -> Self:
        """Create it from serial numbers."""
        made = super().__new__(cls, serials)
        made._keys = frozenset(serial >> RANDOM_BITS for serial in made)
        return made

    def __contains__(self, serial: object) -> bool:
        """Return whether a certificate is revoked."""
        return super().__contains__(serial) or (
            isinstance(serial, int) and serial >> RANDOM_BITS in self._keys
        )
