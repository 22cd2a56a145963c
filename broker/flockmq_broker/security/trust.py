"""Decides who may connect to a device over TLS: members of its fleet whose certificates are valid now.

TLS verifies that the fleet's authority signed a certificate, and for which purpose (`identity/tls.py`). Dates and
revocations are checked here, after the handshake (`identity/member.py` explains which time is used). Refused
connections are counted by reason.

The identity folder must contain `ca.pem`, `own.pem` and `own.key`, as `flockmq fleet enroll` and `flockmq fleet issue`
create them, and is assumed to be on a disk that only this device writes. So a revocation list that was verified once is
not verified again after a restart. The device checks that the three files match by a handshake with itself, in memory.
An unusable folder raises `IdentityUnusable` at the start, with advice. An invalid renewed certificate or revocation
list raises `InvalidCertificateError` and changes nothing.
"""

from __future__ import annotations

import ssl
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.errors import IdentityUnusable, NotAdmitted
from flockmq_broker.base.files.background_writes import RunWrite, write_now
from flockmq_broker.base.files.secret_file import read_secret, write_file
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.wire.tags import UntrustedCertificateError
from flockmq_broker.security.alpn import KEYS_ALPN, RELAY_ALPN
from flockmq_broker.security.authority.expiry import ExpiryWatch, authority_validity
from flockmq_broker.security.identity.folder import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    KEY_FILE,
    hide_from_git,
)
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import (
    CertificateStatus,
    Holder,
    Identity,
    InvalidCertificateError,
    Role,
    certificate_status,
    certificate_time,
    read_certificate,
    site_uri,
)
from flockmq_broker.security.identity.pem import (
    CERTIFICATE,
    PRIVATE_KEY,
    first_block,
    load_certificate,
    pem_blocks,
    read_authority,
    read_pem,
)
from flockmq_broker.security.identity.revocations import Revocations
from flockmq_broker.security.identity.tls import (
    DISCONNECT_ERRORS,
    explain,
    handshake_in_memory,
    tls_context,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from flockmq_broker.security.identity.member import Certificate, WallClockReading
    from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator
    from flockmq_broker.security.signing.strength import TagStrength

logger = get_logger(__name__)

_REASONS_MAX: Final = 32
"""Reasons that are counted separately; a certificate of the fleet can be invalid in a dozen ways."""
_NEIGHBOURS_MAX: Final = 256
"""Addresses of neighbours that are remembered: as many as an address book holds."""


class TlsAt(NamedTuple):
    """The settings of a device's TLS listener: its address, and what it trusts."""

    trust: Trust
    host: str
    port: int
    """The TCP port; 0 for any free port."""
    seals: BundleAuthenticator | None = None
    """The bundle authenticator, which creates and checks integrity tags; None if bundles have no tags."""
    steady_kbit_s: int | None = None
    """The constant rate to which each link is padded; None for no padding."""


class TrustStatistics(NamedTuple):
    """State of a device's identity, and how many connections it refused."""

    fleet: str
    name: str
    role: str
    standing: str
    """Validity of the device's own certificate: a value of `CertificateStatus`."""
    days_left: float
    """Days until the device's own certificate expires; negative once it has expired."""
    revocations: int
    """Number of the newest revocation list received; 0: none."""
    revoked: int
    """The number of revoked certificates."""
    graced: int
    """Connections accepted with an expired certificate in its grace period."""
    refused: dict[str, int]
    """Refused connections, by reason."""
    last_refused: str
    expiring: tuple[str, ...]
    """A warning for each certificate that needs to be renewed soon."""


class Trust:
    """The trust store of one device: the fleet's authority, its own certificate, and the revocation list.

    Args:
        directory: The device's identity folder.
        moment: Returns the time of this device's own clock.

    Raises:
        IdentityUnusable: A file is missing, or the files do not match.
        SecretUnusable: Other users may read the key.
    """

    def __init__(self, directory: Path, moment: Callable[[], WallClockReading]) -> None:
        self._directory = directory
        self.clock = moment
        self.neighbours_ms: Callable[[], int] = lambda: 0
        """Returns the time by the neighbours' clocks; `CredentialUpdater` sets it."""
        self.server = tls_context(ssl.PROTOCOL_TLS_SERVER)
        self.server.set_alpn_protocols([RELAY_ALPN])
        self.client = tls_context(ssl.PROTOCOL_TLS_CLIENT)
        self.client_for_keys = tls_context(ssl.PROTOCOL_TLS_CLIENT)
        self.client_for_keys.set_alpn_protocols([KEYS_ALPN])
        self._contexts = [self.server, self.client, self.client_for_keys]
        """The TLS contexts that present this device's certificate."""
        self._host_names: frozenset[str] | None = None
        """Cache for `host_names`; None until it is first read."""
        self._revocations = Revocations(directory)
        self._certificate_unsaved = False
        self.expiry = ExpiryWatch()
        self._refused: Counter[str] = Counter()
        self._graced = 0
        self.signed_ms = 0
        """When the authority signed the newest certificate that this device has seen."""
        self._last_refused = ""
        self._neighbours: dict[str, None] = {}
        """Addresses from which devices of the fleet have connected, or where they were reached; the newest last."""
        self.certificate = self._load_certificate()

    # State.

    @property
    def identity(self) -> Identity:
        """The device's own identity."""
        return self.certificate.identity

    @property
    def host_names(self) -> frozenset[str]:
        """The host names in the device's own certificate."""
        if self._host_names is None:
            from flockmq_broker.security.identity.certificates import dns_names  # noqa: PLC0415 - saves many commands 12 MB

            self._host_names = dns_names(self._own_pem)
        return self._host_names

    @property
    def authority_id(self) -> str:
        """A short digest that is the same on all devices of the fleet."""
        from flockmq_broker.security.identity.certificates import authority_id  # noqa: PLC0415 - saves many commands 12 MB

        return authority_id(self._authority_pem)

    def moment(self) -> WallClockReading:
        """Return the time by which certificates are checked."""
        return certificate_time(self.clock(), self.signed_ms, self.neighbours_ms())

    def latest_ms(self) -> int:
        """Return the time used for expiry warnings. It is not capped, since an unsynchronised clock may be right."""
        return max(self.moment().now_ms, self.clock().now_ms)

    def standing(self, certificate: Certificate) -> CertificateStatus:
        """Return the current status of a member's certificate, and record the certificate if it expires soon."""
        moment = self.moment()
        standing = certificate_status(certificate, self._revocations.serials, moment)
        if standing.is_accepted:
            self.expiry.see(certificate, self.latest_ms())
        return standing

    def is_revoked(self, serial: int) -> bool:
        """Return whether the certificate with this serial is revoked."""
        return serial in self._revocations.serials

    def statistics(self) -> TrustStatistics:
        """Return the state of the identity and the counters."""
        certificate = self.certificate
        left_ms = certificate.not_after_ms - self.latest_ms()
        return TrustStatistics(
            *certificate.identity,
            standing=self.standing(certificate).value,
            days_left=round(left_ms / DAY_MS, 1),
            revocations=self._revocations.number,
            revoked=len(self._revocations.serials),
            graced=self._graced,
            refused=dict(self._refused),
            last_refused=self._last_refused,
            expiring=self.expiring(),
        )

    def expiring(self) -> tuple[str, ...]:
        """Return a warning for each certificate that needs to be renewed soon, with the renewal command."""
        moment, revoked = self.moment(), self._revocations.serials
        return self.expiry.notices(
            self.certificate,
            authority_validity(self.server),
            self.latest_ms(),
            lambda certificate: certificate_status(certificate, revoked, moment).is_accepted,
        )

    def seals(self, strength: TagStrength) -> BundleAuthenticator:
        """Return the authenticator that creates and checks the integrity tags of this device's bundles.

        Raises:
            IdentityUnusable: The files of the identity do not match.
            SecretUnusable: Other users may read the key.
        """
        from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator  # noqa: PLC0415 - saves many commands 12 MB

        fleet, name, _ = self.identity
        try:
            return BundleAuthenticator(
                self._directory,
                fleet,
                name,
                lambda: self._revocations.serials,
                strength,
                lambda: self.moment().now_ms,
                self._revocations.revoked_ms,
            )
        except (InvalidCertificateError, UntrustedCertificateError, OSError) as error:
            raise IdentityUnusable(
                f"the identity in {self._directory} cannot be used: {error}; get a new one with `flockmq fleet enroll`"
            ) from None

    # Connections.

    def server_for_browsers(self) -> ssl.SSLContext:
        """Return a context like `server` that also accepts clients without a certificate. Renewals update it."""
        context = tls_context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL
        context.set_alpn_protocols([RELAY_ALPN])
        self._configure(context, self._own_pem)
        self._contexts.append(context)
        return context

    def client_for_brokers(self) -> ssl.SSLContext:
        """Return a context for a broker whose certificate the fleet's authority has signed. Renewals update it.

        The broker is not a member of the fleet, so its host name is checked.
        """
        context = tls_context(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.check_hostname = True
        self._configure(context, self._own_pem)
        self._contexts.append(context)
        return context

    def admit(self, fields: Mapping[str, Any] | None, where: str) -> Holder:
        """Return the identity and certificate of a connected peer, if the certificate is valid now.

        Args:
            fields: The certificate, verified by TLS, as `getpeercert` returns it.
            where: The peer's address, for messages.

        Raises:
            NotAdmitted: The certificate is not valid; the refusal is counted.
        """
        try:
            return self._check(fields, where)
        except NotAdmitted:
            self._neighbours.pop(where, None)
            raise

    def _check(self, fields: Mapping[str, Any] | None, where: str) -> Holder:
        try:
            certificate = read_certificate(fields)
        except InvalidCertificateError as error:
            raise self._refuse(str(error), where) from None
        return self.admit_member(certificate, where)

    def admit_member(self, certificate: Certificate, where: str) -> Holder:
        """Like `admit`, for a certificate whose signature was verified elsewhere, as in gRPC. Raises NotAdmitted."""
        identity = certificate.identity
        who = f"{identity.role} {identity.name} at {where}"
        if identity.fleet != self.identity.fleet:
            raise self._refuse(f"belongs to fleet {identity.fleet}", who)
        if identity.role is Role.DEVICE and not certificate.may_share_site(self.certificate):
            raise self._refuse(f"belongs to site {certificate.site}", who)
        standing = self.standing(certificate)
        if not standing.is_accepted:
            raise self._refuse(standing.value, who, self._clock_advice(standing))
        self._graced += standing is CertificateStatus.GRACE
        self.signed_ms = max(self.signed_ms, certificate.not_before_ms)
        return Holder(identity, certificate)

    def admit_if_member(self, connection: ssl.SSLObject, where: str) -> Holder | None:
        """Like `admit`, at a listener that may trust other authorities. Return None if the peer is no member."""
        from flockmq_broker.security.identity.certificates import verify_member  # noqa: PLC0415 - saves many commands 12 MB

        if (der := connection.getpeercert(binary_form=True)) is None:
            return None
        try:
            certificate, _ = verify_member(der, self._authority_pem)
        except InvalidCertificateError:
            return None
        return self.admit_member(certificate, where)

    def admit_neighbour(self, fields: Mapping[str, Any] | None, peer: str, where: str) -> Holder:
        """Like `admit`, but accept only the device named `peer`.

        Raises:
            NotAdmitted: The certificate is not valid, or belongs to another member.
        """
        holder = self.admit(fields, where)
        name, role = holder.identity.name, holder.identity.role
        if role is not Role.DEVICE or name != peer:
            raise self._refuse(
                "wrong name or role", f"{role} {name} at {where}, expected device {peer}"
            )
        store_newest(self._neighbours, where, None, _NEIGHBOURS_MAX)
        return holder

    @property
    def neighbour_addresses(self) -> list[str]:
        """The addresses at which devices of the fleet were, the newest first."""
        return list(reversed(self._neighbours))

    def knows_neighbour_at(self, where: str) -> bool:
        """Return whether a device of the fleet was at this address, and no peer there was refused since."""
        return where in self._neighbours

    def refuse_handshake(self, error: Exception, where: str) -> None:
        """Count a failed TLS handshake."""
        if isinstance(error, ssl.SSLError) and not isinstance(error, DISCONNECT_ERRORS):
            self._neighbours.pop(where, None)
        self._refuse(explain(error), where)

    def refuse_link(self, connection: ssl.SSLObject | None, where: str) -> NotAdmitted:
        """Count a neighbour that connected without TLS (None), or with a version that links do not allow."""
        how = "without TLS" if connection is None else f"over {connection.version()}"
        return self._refuse(f"a link {how}", where)

    def refuse_plain_link(self, where: str) -> NotAdmitted:
        """Count a neighbour that connected without TLS; for programs with their own listener."""
        return self.refuse_link(None, where)

    def _clock_advice(self, standing: CertificateStatus) -> str:
        """Return advice if a certificate may be refused only because this device's clock is wrong."""
        own = self.clock()
        trusted = own.synchronised and self.standing(self.certificate).is_accepted
        if standing is CertificateStatus.REVOKED or (
            standing is CertificateStatus.EXPIRED and trusted
        ):
            return ""
        return f"; if this device's clock is wrong, set it: it shows {own}"

    def _refuse(self, reason: str, who: str, advice: str = "") -> NotAdmitted:
        has_counter = reason in self._refused or len(self._refused) < _REASONS_MAX
        self._refused[reason if has_counter else "other reasons"] += 1
        error = NotAdmitted(reason, who, advice)
        # Log only changes, since a refused neighbour retries twice a second indefinitely.
        if str(error) != self._last_refused:
            logger.info("refused a connection: %s", error)
        self._last_refused = str(error)
        return error

    # Renewal and revocation.

    def verify_member(self, pem: bytes) -> Certificate:
        """Return the fields of a device's certificate.

        Raises:
            InvalidCertificateError: The fleet's authority has not signed it.
        """
        from flockmq_broker.security.identity.certificates import verify_member  # noqa: PLC0415 - saves many commands 12 MB

        der = ssl.PEM_cert_to_DER_cert(first_block(pem_blocks(pem, CERTIFICATE)).decode())
        return verify_member(der, read_authority(self._directory / AUTHORITY_FILE))[0]

    def stored_pem(self) -> bytes:
        """Return the certificate in the identity folder, which may have been replaced. Fails as `read_pem` does."""
        return read_pem(self._directory / CERTIFICATE_FILE, CERTIFICATE)

    def adopt_certificate(self, pem: bytes, run: RunWrite = write_now) -> bool:
        """Use a renewed certificate from now on; return False if it is not newer than the one in use.

        Raises:
            InvalidCertificateError: It is not for this device's key, or the fleet's authority did not sign it.
            SecretUnusable: It is in use, but cannot be stored; the next call tries again.
        """
        if self._use_newer(pem):
            self._certificate_unsaved = True
        if not self._certificate_unsaved:
            return False
        run(partial(self._write_certificate, self._own_pem))
        self._certificate_unsaved = False
        return True

    def _write_certificate(self, pem: bytes) -> None:
        hide_from_git(self._directory)
        write_file(self._directory / CERTIFICATE_FILE, pem)

    def adopt_authority(self, pem: bytes) -> bool:
        """Trust a renewed certificate of the same authority; return False if it is not newer than the known one.

        Raises:
            InvalidCertificateError: The certificate has another key, or is not an authority's.
            SecretUnusable: The certificate cannot be stored.
        """
        from flockmq_broker.security.identity.certificates import is_renewed_authority  # noqa: PLC0415 - saves many commands 12 MB

        path = self._directory / AUTHORITY_FILE
        stored_pem = read_authority(path)
        if pem == stored_pem or not is_renewed_authority(pem, stored_pem):
            return False
        write_file(path, pem)
        self._present(self._own_pem)
        return True

    def _use_newer(self, pem: bytes) -> bool:
        """Use a renewed certificate if it is newer than the one in use; otherwise return False."""
        try:
            # Use only the first block: any device could append certificates, which this device would then send with
            # each handshake.
            pem = first_block(pem_blocks(pem, CERTIFICATE))
            if pem == self._own_pem:
                return False
            verified = self.verify_member(pem)
            is_useless = (
                verified.not_after_ms <= self.certificate.not_after_ms
                or verified.serial in self._revocations.serials
            )
            if (
                is_useless
                and verified.identity == self.identity
                and verified.may_share_site(self.certificate)
            ):
                return False  # the key may belong to a device that this device has replaced
            verified = self._verify_own(pem)
        except (ssl.SSLError, InvalidCertificateError) as error:
            raise InvalidCertificateError(
                f"it does not match this device's key or authority: {error}"
            ) from None
        if verified.identity != self.identity:
            raise InvalidCertificateError(
                f"it belongs to {verified.identity.role} {verified.identity.name}"
            )
        if is_useless:
            return False
        self._present(pem)
        self.certificate = verified
        self.signed_ms = max(self.signed_ms, verified.not_before_ms)
        return True

    def adopt_revocations(self, pem: bytes, site: str = "", run: RunWrite = write_now) -> bool:
        """Apply revocation lists from now on; return False if that changes nothing.

        Args:
            pem: The lists.
            site: The device's site; empty: any, for programs that belong to none.
            run: Runs the write.

        Raises:
            InvalidCertificateError: They are for another site, or the fleet's authority did not sign them.
            SecretUnusable: They apply, but cannot be stored; the next call tries again.
        """
        return self._revocations.adopt(
            pem, site_uri(self.identity.fleet, site) if site else "", run
        )

    @property
    def revocations_pem(self) -> str:
        """The revocation lists to forward to other devices; empty if there are none."""
        return self._revocations.pem

    def revocations_are_covered_by(self, pem: bytes) -> bool:
        """Return whether the lists in `pem` contain all revocations that this device would forward."""
        return self._revocations.are_covered_by(pem)

    # Files.

    def _load_certificate(self) -> Certificate:
        """Use the certificate in the folder for new connections, and return its fields."""
        authority, certificate = (
            self._directory / name for name in (AUTHORITY_FILE, CERTIFICATE_FILE)
        )
        advice = "create all three with `flockmq fleet enroll` or `flockmq fleet issue`"
        for path in (authority, certificate):
            if not path.is_file():
                raise IdentityUnusable(f"there is no {path}; {advice}")
        self._read_key()
        try:
            self._present(read_pem(certificate, CERTIFICATE))
            verified = self._verify_own(self._own_pem)
        except PermissionError as error:
            raise IdentityUnusable(
                f"{error.filename} cannot be read: {error.strerror}; run this as the user who owns the identity folder"
            ) from None
        except (OSError, InvalidCertificateError) as error:
            raise IdentityUnusable(
                f"{authority.name}, {certificate.name} and {KEY_FILE} in {self._directory} do not match: {error}; "
                f"{advice}"
            ) from None
        self.signed_ms = max(self.signed_ms, verified.not_before_ms)
        return verified

    def _present(self, pem: bytes) -> None:
        """Present this certificate in new connections."""
        for context in self._contexts:
            self._configure(context, pem)
        self._own_pem = pem
        self._host_names = None

    def _read_key(self) -> bytes:
        return read_secret(self._directory / KEY_FILE, "key of this device")

    def _configure(self, context: ssl.SSLContext, pem: bytes) -> None:
        """Make a TLS context trust the fleet's authority, and present a certificate for this device's key."""
        authority = self._authority_pem = read_authority(self._directory / AUTHORITY_FILE)
        try:
            key = pem_blocks(self._read_key(), PRIVATE_KEY)
        except InvalidCertificateError as error:
            raise InvalidCertificateError(f"{KEY_FILE}: {error}") from None
        context.load_verify_locations(cadata=authority.decode())
        load_certificate(context, pem + key)

    def _verify_own(self, pem: bytes) -> Certificate:
        """Verify a certificate of this device by a handshake in memory, and return its fields."""
        client, server = tls_context(ssl.PROTOCOL_TLS_CLIENT), tls_context(ssl.PROTOCOL_TLS_SERVER)
        for context in (client, server):
            self._configure(context, pem)
        # The certificate of an operator or a viewer is for clients only, so the client's side is the one to verify.
        server.verify_mode, client.verify_mode = ssl.CERT_REQUIRED, ssl.CERT_NONE
        return read_certificate(handshake_in_memory(client, server))
