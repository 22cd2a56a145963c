"""Validity periods of certificates, and the thresholds for renewal and expiry warnings."""

from typing import Final

DAY_MS: Final = 86_400_000
LIFE_DAYS: Final = 3_650
"""Default validity of a member's certificate. A certificate is renewed after half of its validity at the latest, so an
unattended fleet runs for five years. A member that has to leave earlier is revoked."""
AUTHORITY_DAYS: Final = 2 * LIFE_DAYS
"""Validity of the authority's own certificate, which is renewed before it could expire earlier than a certificate that
it signs."""
GRACE_DAYS: Final = 30
"""How long an expired device certificate is still accepted. A month covers a long holiday, if the owner chose a short
validity. An estimate, not measured."""


def is_due(left_ms: float, life_ms: float) -> bool:
    """Return whether to renew a certificate: less than half of its validity period is left."""
    return left_ms < life_ms / 2


def expires_soon(left_ms: float, life_ms: float) -> bool:
    """Return whether to warn about a certificate: less than a tenth of its validity period is left."""
    return left_ms < life_ms / 10
