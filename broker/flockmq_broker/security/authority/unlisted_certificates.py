"""Creates certificates, with their keys, that the fleet's authority signs without adding them to its record.

Such certificates cannot be revoked by name, so they are only for the authority itself, or for a broker that no device
admits. Certificates and keys are returned as PEM.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.base.errors import AuthorityUnusable
from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.certificates import PEM
from flockmq_broker.security.identity.member import Identity, InvalidCertificateError, Role

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import timedelta

    from flockmq_broker.security.identity.certificates import Issuer


def credentials_of_authority(
    issuer: Issuer, fleet: str, now_ms: int, life: timedelta
) -> tuple[bytes, bytes]:
    """Return a certificate and key with which the authority itself connects to a device, as an operator."""
    key = certificates.make_key()
    operator = Identity(fleet, "authority", Role.OPERATOR)
    names = certificates.host_names("authority", ())
    signed = certificates.issue(issuer, operator, key.public_key(), names, now_ms, life)
    return signed.public_bytes(PEM), certificates.key_bytes(key)


def credentials_of_broker(
    issuer: Issuer, fleet: str, hosts: Sequence[str], now_ms: int, life: timedelta
) -> tuple[bytes, bytes]:
    """Return a certificate and key for an external broker at these addresses.

    Raises:
        AuthorityUnusable: A host is not valid.
    """
    key = certificates.make_key()
    try:
        names = certificates.host_names("localhost", hosts)
    except InvalidCertificateError as error:
        raise AuthorityUnusable(f"no certificate for the broker: {error}") from None
    signed = certificates.issue_for_broker(issuer, fleet, key.public_key(), names, now_ms, life)
    return signed.public_bytes(PEM), certificates.key_bytes(key)
