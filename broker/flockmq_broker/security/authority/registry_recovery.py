"""Brings an authority's record up to date after it was restored from an older backup.

Devices ignore a revocation list or a fleet key notice unless its number is higher than all earlier numbers. A restored
record would reuse numbers, so devices would ignore everything that it publishes. It also lacks newer certificates and
revocations. So before the authority publishes, it compares its record with the data that it signed last, which the
devices still hold.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING

import msgspec

from flockmq_broker.security.authority.registry import AuthorityRecord, IssuedCertificate
from flockmq_broker.security.identity.certificates import (
    BACKDATED,
    public_key_of,
    read_revocation_list,
    verify_member,
)
from flockmq_broker.security.identity.limits import DAY_MS, LIFE_DAYS
from flockmq_broker.security.identity.member import InvalidCertificateError, Role
from flockmq_broker.security.identity.revocations import split_lists
from flockmq_broker.security.identity.revoked import RevokedSerials
from flockmq_broker.security.signing.fleet_key import numbers_in_notice

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_broker.security.identity.member import Certificate


def merge_from_devices(
    book: AuthorityRecord, authority: bytes, from_devices: Sequence[bytes], now_ms: int
) -> int:
    """Add the certificates, revocations and numbers that a record lacks.

    Args:
        book: The record.
        authority: The authority's certificate, as PEM.
        from_devices: Certificates, revocation lists and fleet key notices that devices hold. Anything else is ignored.
        now_ms: The time.

    Returns:
        The number of the devices' newest shared key if the record is an older copy, otherwise 0.
    """
    own = {issued.serial for issued in book.issued}
    _add_certificates(book, authority, from_devices, now_ms)
    signer, _ = public_key_of(authority)
    newest_list = newest_notice = 0
    revoked: set[int] = set()
    shared: set[tuple[int, int]] = set()
    for pem in (list_pem for one in from_devices for list_pem in split_lists(one)):
        with suppress(InvalidCertificateError):
            number, serials = read_revocation_list(pem, authority)
            newest_list = max(newest_list, number)
            revoked |= serials
        with suppress(InvalidCertificateError):
            number, keys = numbers_in_notice(pem, signer)
            newest_notice = max(newest_notice, number)
            shared.update(keys)
    recorded_serials = {
        int(issued.serial, 16) for issued in book.issued if issued.revoked_ms is not None
    }
    is_older = (
        newest_list > book.revocations
        or newest_notice > book.notices
        or not revoked <= recorded_serials
    )
    _revoke(book, RevokedSerials(revoked), own, now_ms)
    if not is_older:
        return 0
    book.revocations = max(newest_list, book.revocations) + 1
    book.notices = max(newest_notice, book.notices)
    book.keys = [key for key in book.keys if (key.number, key.from_ms) in shared]
    return max((number for number, _ in shared), default=1)


def _add_certificates(
    book: AuthorityRecord, authority: bytes, from_devices: Sequence[bytes], now_ms: int
) -> None:
    """Add certificates to a record. A certificate whose member was revoked later is added as revoked."""
    recorded = {certificate.pem for certificate in book.issued} | {
        certificate.serial for certificate in book.issued
    }
    newest = {(certificate.site, certificate.name): certificate for certificate in book.issued}
    ended = RevokedSerials(serial for serial, _ in book.revoked())
    for pem in map(bytes.decode, from_devices):
        if pem in recorded:
            continue
        with suppress(InvalidCertificateError, ValueError):  # ValueError: not a certificate
            new = _read(pem, authority)
            _, name, role = new.identity
            last = newest.get((new.site, name))
            ended_ms = last.revoked_ms if last else None
            signed_ms = new.not_before_ms + BACKDATED // timedelta(milliseconds=1)
            # Certificate dates have whole seconds, and a replacement device may be enrolled within the same second.
            is_revoked = (ended_ms or 0) >= signed_ms + 1_000 or new.serial in ended
            revoked = ended_ms if is_revoked else None
            serial = f"{new.serial:x}"
            issued = IssuedCertificate(name, role, serial, new.not_after_ms, pem, revoked, new.site)
            if serial in recorded or not issued.acceptable(now_ms):
                continue
            # A member's newest certificate must come last in the record.
            is_older = last and last.pem and _read(last.pem, authority).signed_after(new)
            book.issued = [issued, *book.issued] if is_older else [*book.issued, issued]


def _read(pem: str, authority: bytes) -> Certificate:
    return verify_member(ssl.PEM_cert_to_DER_cert(pem), authority)[0]


def _revoke(book: AuthorityRecord, serials: RevokedSerials, own: set[str], now_ms: int) -> None:
    """Add revocations to a record. A serial number that the record lacks is added without a name or a known expiry.

    A revoked member also loses its certificates in `own`, the serial numbers that the restored record already had, even
    if the lists do not name them: this copy of the record may have renewed one. A certificate that only the devices had
    may belong to a replacement device, so it is not revoked by name.
    """
    missing = serials - {int(certificate.serial, 16) for certificate in book.issued}
    ended = {
        (certificate.site, certificate.name)
        for certificate in book.issued
        if certificate.revoked_ms is None
        and int(certificate.serial, 16) in serials
        and certificate.serial in own
    }
    issued = []
    for certificate in reversed(book.issued):
        member, is_listed = (
            (certificate.site, certificate.name),
            int(certificate.serial, 16) in serials,
        )
        ends = certificate.revoked_ms is None and (
            is_listed or (certificate.serial in own and member in ended)
        )
        if ends:
            ended.add(member)
        issued.append(
            msgspec.structs.replace(certificate, revoked_ms=now_ms) if ends else certificate
        )
    issued.reverse()
    if ended:  # the last certificate with a name must be the current member's
        issued.sort(key=lambda certificate: certificate.revoked_ms is None)
    unknown_ms = now_ms + LIFE_DAYS * DAY_MS
    book.issued = [
        *issued,
        *(
            IssuedCertificate("", Role.VIEWER, f"{serial:x}", unknown_ms, "", now_ms)
            for serial in sorted(missing)
        ),
    ]
