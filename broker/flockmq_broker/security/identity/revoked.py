"""A set of revoked serial numbers that also matches all other certificates of a revoked key."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Self

if TYPE_CHECKING:
    from collections.abc import Iterable

RANDOM_BITS: Final = 62
"""Random bits at the end of a serial number. The bits before them are the same in all certificates of one key."""


class RevokedSerials(frozenset[int]):
    """The serial numbers of revoked certificates.

    The set also contains all other certificates of the same key, including any that the authority has forgotten because
    its folder was restored from an older backup. Certificates of release 0.3.0 and earlier have entirely random serial
    numbers, so each must be listed.
    """

    _keys: frozenset[int]

    def __new__(cls, serials: Iterable[int] = ()) -> Self:
        """Create the set from serial numbers."""
        revoked = super().__new__(cls, serials)
        revoked._keys = frozenset(serial >> RANDOM_BITS for serial in revoked)
        return revoked

    def __contains__(self, serial: object) -> bool:
        """Return whether a certificate is revoked."""
        return super().__contains__(serial) or (
            isinstance(serial, int) and serial >> RANDOM_BITS in self._keys
        )
