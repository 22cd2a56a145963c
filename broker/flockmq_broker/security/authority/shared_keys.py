"""Rotation and distribution of the fleet's shared keys, on the side of the authority.

Each site gets notices of its own, for its devices only. Once all devices name their site in their certificate, new keys
differ from site to site, so a device of one site cannot create tags for another site.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.fleet_key import (
    FLEET_KEYS_MAX,
    KEY_DAYS,
    key_of_site,
    make_notice,
    new_key,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_broker.security.authority.registry import AuthorityRecord, IssuedCertificate
    from flockmq_broker.security.identity.certificates import Key


class SharedKeys:
    """The shared keys in an authority's record, which the caller writes after each change.

    Args:
        book: The record.
        signer: The authority's private key.
    """

    def __init__(self, book: AuthorityRecord, signer: Key) -> None:
        self._book = book
        self._signer = signer

    def notice(
        self, members: Sequence[IssuedCertificate], now_ms: int, site: str
    ) -> tuple[bytes, bool]:
        """Return the notice for all devices of a site, as PEM, and whether it is new."""
        book = self._book
        site = site if any(member.site for member in members) else ""
        notice = book.site_notices.get(site, "") if site else book.notice
        if notice:
            return notice.encode(), False
        book.keys = book.keys or [new_key(1, now_ms)]
        book.notices += 1
        devices = [
            member
            for member in members
            if member.role is Role.DEVICE and (not site or member.site in {"", site})
        ]
        pem = self._make(devices, site, whole=True)
        if site:
            book.site_notices[site] = pem.decode()
        else:
            book.notice = pem.decode()
        return pem, True

    def notice_for(self, member: IssuedCertificate) -> bytes:
        """Return a notice for one device, as PEM."""
        return self._make([member], member.site, whole=False)

    def is_due(self, now_ms: int) -> bool:
        """Return whether the key should be rotated: it is old, or was created while the clock was far ahead."""
        keys = self._book.keys
        return not keys or abs(now_ms - keys[-1].from_ms) >= KEY_DAYS * DAY_MS

    def rotate(self, members: Sequence[IssuedCertificate], now_ms: int, after: int = 0) -> int:
        """Rotate the key, and return the number of the new key, which is greater than `after`."""
        book = self._book
        number = max(after, book.keys[-1].number if book.keys else 0) + 1
        devices = [member for member in members if member.role is Role.DEVICE]
        if not book.site_keys_from and devices and all(device.site for device in devices):
            book.site_keys_from = number
        book.keys = [*book.keys, new_key(number, now_ms)][-FLEET_KEYS_MAX:]
        self.forget_notices()
        return number

    def forget_notices(self, site: str = "") -> None:
        """Invalidate the cached notice of one site or of all sites, after a key or a device was added or removed."""
        self._book.notice = ""
        if site:
            self._book.site_notices.pop(site, None)
        else:
            self._book.site_notices.clear()

    def _make(self, devices: Sequence[IssuedCertificate], site: str, *, whole: bool) -> bytes:
        book = self._book
        own_from = book.site_keys_from
        keys = [
            key_of_site(key, site) if site and own_from and key.number >= own_from else key
            for key in book.keys
        ]
        public_keys = {
            device.name: certificates.public_key_of(device.pem.encode())[0] for device in devices
        }
        return make_notice(self._signer, book.fleet, book.notices, keys, public_keys, whole=whole)
