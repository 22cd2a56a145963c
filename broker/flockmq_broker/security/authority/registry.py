"""The record of a fleet's authority: all certificates that it has signed, and the keys that the devices share.

It is stored in `book.json` in the authority's folder. Earlier releases wrote it without sites.
"""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.errors import AuthorityUnusable
from flockmq_broker.base.runtime.wall_clock import is_synchronised
from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS, LIFE_DAYS, is_due
from flockmq_broker.security.identity.member import RESERVED_SITE_NAMES, Role, WallClockReading
from flockmq_broker.security.signing.fleet_key import FleetKey  # noqa: TC001 - msgspec reads the annotations
from flockmq_broker.topics.topic_names import is_id

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

PAUSE_DAYS: Final = 90
"""The longest time between two changes of the record that is plausible on an unsynchronised clock. An estimate, not
measured."""
BEHIND_MS: Final = DAY_MS
"""How far the clock may be behind the last change: more than a mistaken time zone."""


class IssuedCertificate(msgspec.Struct, frozen=True):
    """A certificate that the authority signed."""

    name: str
    role: Role
    serial: str
    """The serial number, in hexadecimal."""
    not_after_ms: int
    pem: str
    """The certificate as PEM; empty if the member has a newer certificate."""
    revoked_ms: int | None = None
    """When the certificate was revoked, since 1970; None if it was not."""
    site: str = ""
    """The site of a device; empty if the fleet has only one."""
    moved: bool = False
    """Whether the certificate names no site or a former site, so that it could be used at other sites too."""
    days: float = LIFE_DAYS
    """The validity period that the owner chose. Records of earlier releases lack this field, and get LIFE_DAYS."""

    @property
    def full_name(self) -> str:
        """The name for commands: `north/till-1` for a device of a site."""
        return f"{self.site}/{self.name}" if self.site else self.name

    def due(self, now_ms: int) -> bool:
        """Return whether the certificate is due for renewal."""
        return is_due(self.not_after_ms - now_ms, self.days * DAY_MS)

    def outlives(self, now_ms: int, days: float) -> bool:
        """Return whether the certificate stays valid for more than `days`; always False if `days` is 0."""
        return 0 < days * DAY_MS < self.not_after_ms - now_ms

    def acceptable(self, now_ms: int) -> bool:
        """Return whether the certificate has not expired or is in its grace period. Revocation is not checked."""
        return now_ms <= self.not_after_ms + GRACE_DAYS * DAY_MS


class AuthorityRecord(msgspec.Struct):
    """The persistent state of a fleet's authority: the content of `book.json`."""

    fleet: str
    revocations: int = 0
    """Number of the newest revocation list."""
    issued: list[IssuedCertificate] = msgspec.field(default_factory=list)
    keys: list[FleetKey] = msgspec.field(default_factory=list)
    """The fleet's shared keys, the newest last."""
    notices: int = 0
    """Number of the newest notice, the signed message that gives devices these keys."""
    notice: str = ""
    """The newest notice for all devices, as PEM. It is kept, since two notices must not have the same number."""
    changed_ms: int = 0
    """When the record was last changed, by the clock of this machine; 0 if an earlier release wrote it."""
    site_notices: dict[str, str] = msgspec.field(default_factory=dict)
    """The newest notice for each site, if the fleet has several."""
    site_keys_from: int = 0
    """Number of the first key that differs from site to site; 0: all sites share each key."""
    has_backbone: bool = False
    """Whether the fleet has a backbone broker, which identifies devices by their site."""

    def revoked(self, site: str = "") -> list[tuple[int, int]]:
        """Return serial number and time of each revocation; with `site`, only of those that matter at that site."""
        return [
            (int(issued.serial, 16), issued.revoked_ms)
            for issued in self.issued
            if issued.revoked_ms is not None
            and (not site or issued.moved or issued.site in {"", site})
        ]

    def certificates_without_site(self, now_ms: int) -> list[IssuedCertificate]:
        """Return the valid certificates that may name no site. The backbone may mistake their name for a site."""
        return [
            issued
            for issued in self.issued
            if issued.revoked_ms is None
            and issued.acceptable(now_ms)
            and (issued.moved or not issued.site)
        ]

    def forget_old_certificates(self) -> None:
        """Drop the PEM of all but each member's newest certificate. The serial number suffices to revoke the others."""
        newest = {(issued.site, issued.name): issued.serial for issued in self.issued}
        self.issued = [
            issued
            if newest[issued.site, issued.name] == issued.serial or not issued.pem
            else msgspec.structs.replace(issued, pem="")
            for issued in self.issued
        ]

    def trim(self, limit: int, now_ms: int) -> bool:
        """Trim the record to `limit` certificates, evicting first those whose grace period ended longest ago.

        Revoked certificates are evicted last, since devices would forget the revocation. Returns whether the record is
        within the limit afterwards.
        """
        surplus = len(self.issued) - limit
        if surplus <= 0:
            return True
        ended = [issued for issued in self.issued if not issued.acceptable(now_ms)]
        ended.sort(key=lambda issued: (issued.revoked_ms is not None, issued.not_after_ms))
        dropped = {issued.serial for issued in ended[:surplus]}
        self.issued = [issued for issued in self.issued if issued.serial not in dropped]
        return len(ended) >= surplus


def check_clock(directory: Path, book: AuthorityRecord, now_ms: int) -> None:
    """Refuse a time before the last change of the record, or long after it if the clock is not synchronised."""
    changed_ms = book.changed_ms or max((key.from_ms for key in book.keys), default=now_ms)
    elapsed_ms = now_ms - changed_ms
    if elapsed_ms < -BEHIND_MS or (elapsed_ms > PAUSE_DAYS * DAY_MS and not is_synchronised()):
        shown, changed = (
            WallClockReading(each_ms, synchronised=False) for each_ms in (now_ms, changed_ms)
        )
        raise AuthorityUnusable(
            f"the clock shows {shown}, but the authority in {directory} was last changed on {changed}; set the clock "
            f"of this machine, or run `flockmq fleet confirm-clock --directory {quote(str(directory))}` if it is right"
        )


def split_member_name(name: str) -> tuple[str | None, str]:
    """Split `site/name` into site and name. The site is None, meaning any site, if it was not given."""
    site, separator, bare_name = name.rpartition("/")
    return (site if separator else None), bare_name


def find_members(
    members: Sequence[IssuedCertificate], names: Iterable[str]
) -> list[IssuedCertificate]:
    """Return the members that a person has named.

    Raises:
        AuthorityUnusable: There is no member of that name, or several sites have one.
    """
    by_name: dict[str, dict[str, IssuedCertificate]] = {}
    for member in members:
        by_name.setdefault(member.name, {})[member.site] = member
    named_members = []
    for name in names:
        site, bare_name = split_member_name(name)
        at = by_name.get(bare_name, {})
        if not at or (site is not None and site not in at):
            raise unknown_member_error(name, members)
        if site is None and len(at) > 1:
            raise ambiguous_name_error(bare_name, at)
        named_members.append(at[next(iter(at)) if site is None else site])
    return named_members


def unknown_member_error(name: str, members: Sequence[IssuedCertificate]) -> AuthorityUnusable:
    """Return the error for a name that belongs to no member."""
    names = ", ".join(member.full_name for member in members[:100]) or "none"
    return AuthorityUnusable(f"{name} has no valid certificate; members with one: {names}")


def ambiguous_name_error(name: str, sites: Iterable[str]) -> AuthorityUnusable:
    """Return the error for a name that exists at several sites."""
    names = ", ".join(sorted(f"{site}/{name}" for site in sites))
    return AuthorityUnusable(f"several sites have a device {name}; write one of {names}")


def check_name(name: str, what: str) -> None:
    """Raise AuthorityUnusable unless `name` is a valid id; `what` describes its use in the error."""
    if not is_id(name):
        raise AuthorityUnusable(
            f"{name!r} is not a valid name for {what}; use 1 to 32 characters of a-z, 0-9 and -"
        )


def check_site_name(site: str) -> None:
    """Raise AuthorityUnusable unless `site` is a valid site name. The backbone reserves role names for people."""
    if site in RESERVED_SITE_NAMES:
        raise AuthorityUnusable(
            f"{site} is not a valid name for a site, since it is reserved for other members; choose another"
        )
    check_name(site, "a site")


def check_site_is_no_device(site: str, earlier: Iterable[IssuedCertificate]) -> None:
    """Check that no device outside a site has a certificate that the backbone would mistake for the site's.

    Args:
        site: The site.
        earlier: The result of `AuthorityRecord.certificates_without_site`.
    """
    for issued in earlier:
        if (issued.name, issued.role) == (site, Role.DEVICE) and issued.site != site:
            raise AuthorityUnusable(
                f"the device {site} has no site in one of its certificates, and would be mistaken for the site of "
                f"that name; choose another name for the site, or run `flockmq fleet revoke {issued.full_name}` and "
                "let it join again"
            )
