"""How long certificates are used."""

from typing import Final

__all__ = ["AUTHORITY_DAYS", "DAY_MS", "GRACE_DAYS", "LIFE_DAYS", "expires_soon", "is_due"]

DAY_MS: Final = 86_400_000
LIFE_DAYS: Final = 3_650
"""Validity of a member's certificate, unless its owner wants another one. It is renewed after half of it at the latest,
so a fleet that is left alone runs for five years. Who has to leave earlier is revoked."""
AUTHORITY_DAYS: Final = 2 * LIFE_DAYS
"""Validity of the authority's own certificate. It is renewed before it could end earlier than one that it signs."""
GRACE_DAYS: Final = 30
"""How long an expired device certificate is still accepted. A month covers a long holiday, if its owner wanted a short
one. Guess."""


def is_due(left_ms: float, life_ms: float) -> bool:
    """Return whether to renew a certificate: less than half of its life is left."""
    return left_ms < life_ms / 2


def expires_soon(left_ms: float, life_ms: float) -> bool:
    """Return whether to tell people that a certificate expires: less than a tenth of its life is left."""
    return left_ms < life_ms / 10
