"""A fleet's certificate authority (CA): a folder with its private key, and a record of all certificates it has signed.

The authority decides who gets a certificate, and for how long. A name belongs to one member at a time, so that a second
`lot-1` cannot be added unnoticed. `identity/certificates.py` defines the format of certificates. The authority also
creates the key that all devices share (`signing/fleet_key.py`), and rotates it on request, when it is due, and with
each revocation.

Devices rely on the dates that the authority signs, and these dates come from the clock of this machine. So a time that
is implausible compared with the record is refused until a person confirms it. The record drops nothing until it is
full, so a wrong clock loses no revocation.

Only the authority's owner is assumed to use the folder; a lock admits one process at a time. A failure raises
`AuthorityUnusable` with advice, and changes nothing. The private key is read only from a file that other users cannot
read, and is never shown or logged.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from datetime import timedelta
from typing import TYPE_CHECKING, Final

import msgspec
from cryptography import x509

from flockmq_broker.base.errors import AuthorityUnusable, SecretUnusable
from flockmq_broker.base.files.secret_file import NewFile, read_secret, write_file, write_files
from flockmq_broker.base.files.text_file import decode_text
from flockmq_broker.security.authority.lock import lock_authority
from flockmq_broker.security.authority.registry import (
    AuthorityRecord,
    IssuedCertificate,
    ambiguous_name_error,
    check_clock,
    check_name,
    check_site_is_no_device,
    check_site_name,
    find_members,
    split_member_name,
    unknown_member_error,
)
from flockmq_broker.security.authority.registry_recovery import merge_from_devices
from flockmq_broker.security.authority.shared_keys import SharedKeys
from flockmq_broker.security.authority.unlisted_certificates import (
    credentials_of_authority,
    credentials_of_broker,
)
from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.certificates import PEM, Issuer, PublicKey
from flockmq_broker.security.identity.folder import AUTHORITY_FILE, hide_from_git, write_identity
from flockmq_broker.security.identity.limits import AUTHORITY_DAYS, DAY_MS, GRACE_DAYS, LIFE_DAYS
from flockmq_broker.security.identity.member import (
    Identity,
    InvalidCertificateError,
    Role,
    site_uri,
)
from flockmq_broker.security.identity.pem import read_authority
from flockmq_broker.security.identity.revocations import Revocations

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

__all__ = ["Authority", "IssuedCertificate"]

MEMBERS_MAX: Final = 1_000
"""Maximum members with a certificate. The fleet key notice fits this many devices (`NOTICE_BYTES_MAX`)."""
CERTIFICATES_MAX: Final = 4 * MEMBERS_MAX
"""Maximum certificates in the record: three per member, since earlier certificates are kept until their grace period
ends, and MEMBERS_MAX more for removed members. With several sites, the limit applies per site."""
LISTED_MAX: Final = 4_000
"""Maximum certificates in a revocation list, which then has 210 KB and fits in one message of the mesh."""


class Authority:
    """Issues, renews and revokes the certificates of a fleet; `create` makes the folder, and `at` opens it."""

    def __init__(self, directory: Path, book: AuthorityRecord, issuer: Issuer) -> None:
        self._directory = directory
        self._book = book
        self._issuer = issuer
        self._keys = SharedKeys(book, issuer.key)

    # Folder.

    @staticmethod
    def create(directory: Path, fleet: str, now_ms: int) -> None:
        """Create the authority of a new fleet.

        Raises:
            AuthorityUnusable: The folder already contains one or cannot be created, or the fleet's name is not valid.
            SecretUnusable: A file cannot be written.
        """
        check_name(fleet, "a fleet")
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise AuthorityUnusable(f"{directory} cannot be created: {error.strerror}") from None
        with lock_authority(directory):
            if (directory / "ca.key").exists():
                raise AuthorityUnusable(
                    f"{directory} already contains an authority, and a new one would invalidate all its certificates; "
                    "choose another folder with --directory"
                )
            key = certificates.make_key()
            life = timedelta(days=AUTHORITY_DAYS)
            certificate = certificates.self_signed(fleet, key, now_ms, life)
            hide_from_git(directory)
            book = msgspec.json.encode(AuthorityRecord(fleet, changed_ms=now_ms))
            write_files(
                [
                    NewFile(directory / "book.json", book, secret=True),
                    NewFile(directory / "ca.pem", certificate.public_bytes(PEM)),
                    NewFile(directory / "ca.key", certificates.key_bytes(key), secret=True),
                ]
            )

    @staticmethod
    @contextlib.contextmanager
    def at(directory: Path, now_ms: int, *, confirmed: bool = False) -> Iterator[Authority]:
        """Open an authority, and lock it against other processes until the context exits.

        Args:
            directory: The authority's folder.
            now_ms: The time, since 1970.
            confirmed: Whether a person has confirmed this time, so that it is not compared with the record.

        Raises:
            AuthorityUnusable: The authority does not exist, is damaged or is locked by another process, or the time is
                implausible.
            SecretUnusable: Other users may read the authority's key.
        """
        if not (directory / "ca.key").exists():
            raise AuthorityUnusable(
                f"there is no authority in {directory}; create one with `flockmq fleet init FLEET`, "
                "or choose another folder with --directory"
            )
        with lock_authority(directory):
            pem = read_secret(directory / "ca.key", "key of the authority")
            try:
                key = certificates.read_key(pem)
                certificate = x509.load_pem_x509_certificate(read_authority(directory / "ca.pem"))
                text = decode_text((directory / "book.json").read_bytes(), "book.json")
                book = msgspec.json.decode(text, type=AuthorityRecord)
            except (OSError, ValueError) as error:
                raise AuthorityUnusable(
                    f"the authority in {directory} is damaged ({error}); restore it from a backup"
                ) from None
            if not confirmed:
                check_clock(directory, book, now_ms)
            book.changed_ms = now_ms
            yield Authority(directory, book, Issuer(key, certificate))

    # State.

    @property
    def fleet(self) -> str:
        """The fleet's name."""
        return self._book.fleet

    @property
    def pem(self) -> bytes:
        """The authority's certificate, which every member trusts."""
        return self._issuer.certificate.public_bytes(PEM)

    @property
    def names_sites(self) -> bool:
        """Whether certificates of new devices should name their site."""
        return self._book.has_backbone or any(issued.site for issued in self._book.issued)

    def members(self, now_ms: int) -> list[IssuedCertificate]:
        """Return each member's newest certificate, unless it is revoked or its grace period has ended."""
        by_name = {
            (issued.site, issued.name): issued
            for issued in self._book.issued
            if issued.revoked_ms is None and issued.acceptable(now_ms)
        }
        return [issued for _, issued in sorted(by_name.items())]

    def certificates_without_site(self, now_ms: int) -> list[IssuedCertificate]:
        """See `AuthorityRecord.certificates_without_site`."""
        return self._book.certificates_without_site(now_ms)

    def revocation_list(self, now_ms: int, site: str = "") -> bytes:
        """Return a signed list of all revoked certificates, as PEM.

        If they do not fit in one message of the mesh, the list has only the certificates that could be used at `site`.
        """
        book, revoked, uri = self._book, self._book.revoked(), ""
        if site and len(revoked) > LISTED_MAX:
            revoked, uri = book.revoked(site), site_uri(self.fleet, site)
        return certificates.make_revocation_list(
            self._issuer, book.revocations, revoked, now_ms, uri
        )

    def fleet_key_notice(self, now_ms: int, site: str = "") -> bytes:
        """Return the notice with the shared keys for all devices of a site, as PEM."""
        return self.fleet_key_notices(now_ms, [site])[0]

    def fleet_key_notices(self, now_ms: int, sites: Sequence[str]) -> list[bytes]:
        """Return the fleet key notice of each of several sites, and write the record only once."""
        members = self.members(now_ms)
        notices = [self._keys.notice(members, now_ms, site) for site in sites]
        if any(is_new for _, is_new in notices):
            self.save(now_ms)
        return [notice for notice, _ in notices]

    def key_notice(self, member: IssuedCertificate, now_ms: int) -> bytes:
        """Return a notice with the shared keys for one member, as PEM; empty if the member is not a device."""
        if member.role is not Role.DEVICE:
            return b""
        # A record written by an earlier release may have no key yet; this call creates one.
        self.fleet_key_notice(now_ms, member.site)
        return self._keys.notice_for(member)

    def key_due(self, now_ms: int) -> bool:
        """Return whether the shared key should be rotated: it is old, or was created while the clock was far ahead."""
        return self._keys.is_due(now_ms)

    def check_free(self, name: str, now_ms: int, site: str = "") -> None:
        """Check that a name is free for a new member. Devices of different sites may share a name.

        Raises:
            AuthorityUnusable: The name is not valid or belongs to another member, or there are too many members.
        """
        check_name(name, "a member")
        if site:
            check_site_name(site)
        members = [
            member
            for member in self.members(now_ms)
            if member.site == site or not (member.site and site)
        ]
        if not any(member.site == site for member in members):  # the site is new
            check_site_is_no_device(site, self.certificates_without_site(now_ms))
        taken = next((member for member in members if member.name == name), None)
        if taken is not None:
            raise AuthorityUnusable(
                f"{taken.full_name} already has a certificate; renew it with `flockmq fleet renew {taken.full_name}`, "
                f"or run `flockmq fleet revoke {taken.full_name}` first if its key is lost or the device is replaced"
            )
        sizes = Counter(member.site for member in members)
        without_site = sizes.pop("", 0)  # members without a site may join any site
        if without_site + max(sizes.values(), default=0) >= MEMBERS_MAX:
            raise AuthorityUnusable(
                f"the {'site' if site else 'fleet'} has {MEMBERS_MAX} members already; remove one with "
                "`flockmq fleet revoke NAME`"
            )

    # Issuing and revoking.

    def issue(
        self,
        name: str,
        role: Role,
        public_key: PublicKey,
        now_ms: int,
        *,
        hosts: Sequence[str] = (),
        days: float = LIFE_DAYS,
        site: str = "",
    ) -> IssuedCertificate:
        """Sign a certificate for a new member.

        Args:
            name: The member's id.
            role: The member's role.
            public_key: The member's key.
            now_ms: The time, since 1970.
            hosts: Addresses and host names for clients that check them; the member's name and localhost are added.
            days: How long the certificate is valid.
            site: The site of a device, if the fleet has several.

        Raises:
            AuthorityUnusable: The name is not valid or belongs to another member, or a host is not valid.
        """
        self._check_site(role, site)
        self.check_free(name, now_ms, site)
        try:
            names = certificates.host_names(name, hosts)
        except InvalidCertificateError as error:
            raise AuthorityUnusable(f"cannot issue a certificate for {name}: {error}") from None
        issued = self._sign(name, role, public_key, names, now_ms, days, site)
        if role is Role.DEVICE:
            self._keys.forget_notices(site)
        self.save(now_ms)
        return issued

    def create_identity_folder(
        self,
        folder: Path,
        name: str,
        role: Role,
        now_ms: int,
        *,
        hosts: Sequence[str] = (),
        days: float = LIFE_DAYS,
        site: str = "",
    ) -> None:
        """Create the identity folder of a new member, with its private key; otherwise like `issue`.

        A device also gets the revocations, since its first link may bring a revoked device's messages before the list.
        If the folder cannot be written, the certificate is withdrawn, and the name is free again.

        Raises:
            AuthorityUnusable: As for `issue`.
            SecretUnusable: A file cannot be written.
        """
        key = certificates.make_key()
        before = msgspec.structs.replace(self._book, issued=[*self._book.issued])
        try:
            issued = self.issue(
                name, role, key.public_key(), now_ms, hosts=hosts, days=days, site=site
            )
            key_notice = self.key_notice(issued, now_ms)
            key_pem, pem = certificates.key_bytes(key), issued.pem.encode()
            write_identity(folder, self.pem, pem, key_pem, key_notice)
        except SecretUnusable:
            self._book, self._keys = before, SharedKeys(before, self._issuer.key)
            # If saving fails too, the name stays taken until it is revoked.
            with contextlib.suppress(SecretUnusable):
                self.save(now_ms)
            raise
        if role is Role.DEVICE and self._book.revoked():
            with contextlib.suppress(SecretUnusable):  # the mesh brings the list, too
                Revocations(folder).adopt(self.revocation_list(now_ms, site), "")

    def renew(self, name: str, now_ms: int, site: str = "", days: float = 0) -> IssuedCertificate:
        """Sign a new certificate for a member, with the key, role and hosts of its newest certificate.

        Args:
            name: The member's name; `north/till-1` for a device of a site.
            now_ms: The time, since 1970.
            site: The site to which the device belongs from now on; empty to keep its site.
            days: How long the member's certificates are valid from now on; 0 to keep the period.

        Raises:
            AuthorityUnusable: The member has no certificate, or only revoked ones, or its name is taken at the site. A
                certificate that expired long ago can be renewed, unless another member has taken the name.
        """
        return self.renew_all([name], now_ms, site, days)[0]

    def renew_all(
        self, names: Sequence[str], now_ms: int, site: str = "", days: float = 0
    ) -> list[IssuedCertificate]:
        """Renew the certificates of several members as `renew` does, and write the record only once.

        `days` is how long their certificates are valid from now on; 0 keeps the period.
        """
        current = self.members(now_ms)
        taken = {member.name for member in current}
        # A named member's certificate may have expired.
        if any(name.rpartition("/")[2] not in taken for name in names):
            expired = [
                member for member in self.members(0) if member.name not in taken and member.pem
            ]
            current = [*current, *expired]
        members = find_members(current, names)
        longer = next((member for member in members if member.outlives(now_ms, days)), None)
        if longer is not None:
            raise AuthorityUnusable(
                f"{longer.full_name} already has a certificate that is valid for longer; for a shorter one, run "
                f"`flockmq fleet revoke {longer.full_name}`, and let it join again"
            )
        renewed = []
        for member in members:
            if site not in {"", member.site}:
                self._check_site(member.role, site)
                self._move(member, site, now_ms)
            public_key, hosts = certificates.public_key_of(member.pem.encode())
            at = site or member.site
            life = days or member.days
            renewed.append(
                self._sign(member.name, member.role, public_key, hosts, now_ms, life, at)
            )
        self.save(now_ms)
        return renewed

    def _move(self, member: IssuedCertificate, site: str, now_ms: int) -> None:
        """Assign all certificates of a device to a site."""
        others = [other for other in self.members(now_ms) if other.site == site]
        if any(other.name == member.name for other in others):
            raise AuthorityUnusable(
                f"site {site} has a device {member.name} already; one of them needs another name"
            )
        self._book.issued = [
            msgspec.structs.replace(issued, site=site, moved=True)
            if (issued.site, issued.name) == (member.site, member.name)
            else issued
            for issued in self._book.issued
        ]
        if not others:  # the site is new
            check_site_is_no_device(site, self.certificates_without_site(now_ms))
        self._keys.forget_notices()

    def revoke(self, name: str, now_ms: int) -> int:
        """Revoke all certificates of a member, and replace the shared keys; return how many were revoked.

        Raises:
            AuthorityUnusable: The member has no certificate.
        """
        site, bare_name = split_member_name(name)
        matches = [
            i.name == bare_name and site in {None, i.site} and i.revoked_ms is None
            for i in self._book.issued
        ]
        sites = {i.site for i, match in zip(self._book.issued, matches, strict=True) if match}
        if not sites:
            raise unknown_member_error(name, self.members(now_ms))
        if len(sites) > 1:
            raise ambiguous_name_error(bare_name, sites)
        self._book.issued = [
            msgspec.structs.replace(issued, revoked_ms=now_ms) if match else issued
            for issued, match in zip(self._book.issued, matches, strict=True)
        ]
        self._book.revocations += 1
        self.rotate_key(now_ms)
        return sum(matches)

    def revoked_member(self, name: str) -> IssuedCertificate | None:
        """Return a member's newest certificate if all of them are revoked; otherwise None."""
        site, bare_name = split_member_name(name)
        certificates = [
            issued
            for issued in self._book.issued
            if issued.name == bare_name and site in {None, issued.site}
        ]
        if certificates and all(issued.revoked_ms is not None for issued in certificates):
            return certificates[-1]
        return None

    def is_older(self, from_devices: Sequence[bytes]) -> bool:
        """Return whether the record is an outdated copy, judging by the devices' revocation lists and key notices."""
        return (
            merge_from_devices(msgspec.structs.replace(self._book), self.pem, from_devices, 0) > 0
        )

    def catch_up(self, from_devices: Sequence[bytes], now_ms: int) -> None:
        """Update an outdated record from the signed data that devices hold; see `merge_from_devices`."""
        before = self._book.issued
        newest_key = merge_from_devices(self._book, self.pem, from_devices, now_ms)
        if newest_key:
            self.rotate_key(now_ms, newest_key)
        elif self._book.issued != before:
            self.save(now_ms)

    def rotate_key(self, now_ms: int, after: int = 0) -> int:
        """Rotate the shared key, and return the number of the new key. Only current devices receive it."""
        number = self._keys.rotate(self.members(now_ms), now_ms, after)
        self.save(now_ms)
        return number

    def operator_credentials(self, now_ms: int, life: timedelta) -> tuple[bytes, bytes]:
        """Return a certificate and key with which the authority itself connects. `life` should be short."""
        return credentials_of_authority(self._issuer, self.fleet, now_ms, life)

    def broker_credentials(
        self, hosts: Sequence[str], now_ms: int, life: timedelta
    ) -> tuple[bytes, bytes]:
        """Return a certificate and key for the backbone broker, which connects the sites.

        Raises:
            AuthorityUnusable: A host is not valid.
        """
        credentials = credentials_of_broker(self._issuer, self.fleet, hosts, now_ms, life)
        self._book.has_backbone = True
        self.save(now_ms)
        return credentials

    def renew_own_certificate_if_due(self, now_ms: int) -> None:
        """Renew the authority's own certificate if a member certificate signed now could outlive it.

        The key stays the same, so members that have only the earlier certificate keep working. Devices receive the new
        certificate together with their own.

        Raises:
            SecretUnusable: The certificate cannot be written.
        """
        ends_ms = self._issuer.certificate.not_valid_after_utc.timestamp() * 1000
        if ends_ms >= now_ms + LIFE_DAYS * DAY_MS:
            return
        key, life = self._issuer.key, timedelta(days=AUTHORITY_DAYS)
        self._issuer = Issuer(key, certificates.self_signed(self.fleet, key, now_ms, life))
        write_file(self._directory / AUTHORITY_FILE, self.pem)

    # Record.

    def _sign(
        self,
        name: str,
        role: Role,
        public_key: PublicKey,
        names: x509.SubjectAlternativeName,
        now_ms: int,
        days: float,
        site: str,
    ) -> IssuedCertificate:
        """Sign a certificate and enter it in the record, which the caller writes."""
        self.renew_own_certificate_if_due(now_ms)
        member = Identity(self.fleet, name, role)
        life = timedelta(days=days)
        signed = certificates.issue(
            self._issuer, member, public_key, names, now_ms, life, site, has_sites=self.names_sites
        )
        issued = IssuedCertificate(
            name=name,
            role=role,
            serial=f"{signed.serial_number:x}",
            not_after_ms=int(signed.not_valid_after_utc.timestamp()) * 1000,
            pem=signed.public_bytes(PEM).decode(),
            site=site,
            days=days,
        )
        self._book.issued.append(issued)
        return issued

    def _check_site(self, role: Role, site: str) -> None:
        """Check that only devices have a site, and that a device has a site if the fleet requires one."""
        if site and role is not Role.DEVICE:
            raise AuthorityUnusable("only devices belong to a site; leave out --site")
        if site:
            check_site_name(site)
        if role is Role.DEVICE and not site and self._book.site_keys_from:
            raise AuthorityUnusable(
                "every device of this fleet needs a site in its certificate; add --site"
            )

    def save(self, now_ms: int) -> None:
        """Write the record. From now on, `at` accepts this time and later times as plausible.

        Raises:
            AuthorityUnusable: The record is full.
            SecretUnusable: The record cannot be written.
        """
        book = self._book
        book.forget_old_certificates()
        limit = CERTIFICATES_MAX * max(
            1, len({issued.site for issued in book.issued if issued.site})
        )
        if not book.trim(limit, now_ms):
            raise AuthorityUnusable(
                f"the authority in {self._directory} keeps at most {limit} certificates; "
                f"each can be removed {GRACE_DAYS} days after it expires"
            )
        hide_from_git(self._directory)
        content = msgspec.json.encode(self._book)
        write_file(self._directory / "book.json", content, secret=True)
