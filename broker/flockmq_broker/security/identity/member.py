"""Reads name and role from a member's certificate, and checks whether the certificate is valid now.

A certificate contains the member's name as a URI, `spiffe://<fleet>/device/<name>`, the role as the subject's
organisational unit, and the site of a device, if the fleet has several, as the subject's locality. TLS has verified
that the fleet's authority signed the certificate. The dates are checked here, since TLS only knows the system clock,
and a Raspberry Pi has no battery for its clock.

Dates are checked against the device's own clock (`certificate_time`). Only a date that the fleet's authority has signed
proves that more time has passed. Without time synchronisation *not before* is ignored, so that a device whose clock
starts in 1970 can join and learn the time.

An expired device certificate is accepted for GRACE_DAYS, since the authority may have been unreachable. Expired
certificates of operators and viewers are not, since people can renew theirs. Revoked certificates are never accepted.

Source: SPIFFE ID for the URI, RFC 5280 for the rest.
"""

from __future__ import annotations

import ssl
import time
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS
from flockmq_broker.topics.topic_names import is_id

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

_PREFIX: Final = "spiffe://"
CLOCK_SKEW_MS: Final = 300_000
"""Maximum difference between two synchronised clocks, such as those of an operator and the authority."""


class Role(StrEnum):
    """The role of a member or user, which sets its permissions; see `flockmq_broker/security/acl/permissions.py`."""

    OPERATOR = "operator"
    """A person who manages the fleet: publishes model versions, certificates and revocations."""
    DEVICE = "device"
    """A device: links to others, forwards messages, and publishes on its own topics."""
    VIEWER = "viewer"
    """A person or program that only subscribes."""


RESERVED_SITE_NAMES: Final = frozenset({"all", *Role})
"""Names that no site may have, because they denote other members at the backbone broker."""


class CertificateStatus(StrEnum):
    """Whether a certificate is valid at a moment, or why not."""

    GOOD = "good"
    GRACE = "expired, in its grace period"
    EXPIRED = "expired"
    EARLY = "not valid yet"
    REVOKED = "revoked"

    @property
    def is_accepted(self) -> bool:
        """Whether the member may connect."""
        return self in {CertificateStatus.GOOD, CertificateStatus.GRACE}


class InvalidCertificateError(ValueError):
    """A certificate, key, request or list cannot be used; the message has the reason."""


class Identity(NamedTuple):
    """Name and role of a member of a fleet."""

    fleet: str
    name: str
    role: Role


class Certificate(NamedTuple):
    """The fields of a member's certificate that are checked."""

    identity: Identity
    serial: int
    not_before_ms: int
    not_after_ms: int
    site: str = ""
    """The device's site, if the authority serves several; empty if the member may belong to any site."""

    @property
    def full_name(self) -> str:
        """The name for commands: `north/till-1` for a device of a site."""
        return f"{self.site}/{self.identity.name}" if self.site else self.identity.name

    def signed_after(self, other: Certificate) -> bool:
        """Return whether this certificate is newer than another certificate of the same member."""
        return (self.not_before_ms, self.not_after_ms) > (other.not_before_ms, other.not_after_ms)

    def may_share_site(self, other: Certificate) -> bool:
        """Return whether both certificates may belong to the same site."""
        return not (self.site and other.site) or self.site == other.site


class Holder(NamedTuple):
    """An admitted member and its certificate, which is checked again while the connection lasts."""

    identity: Identity
    certificate: Certificate


class WallClockReading(NamedTuple):
    """A wall-clock time, and whether it can be trusted."""

    now_ms: int
    """Milliseconds since 1970."""
    synchronised: bool
    """Whether the time comes from a clock that is synchronised, for example by NTP."""

    def __str__(self) -> str:
        """Return the date, for messages about wrong clocks."""
        return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self.now_ms // 1000))


def fleet_uri(fleet: str) -> str:
    """Return the URI of a fleet's authority."""
    return f"{_PREFIX}{fleet}"


def site_uri(fleet: str, site: str) -> str:
    """Return the URI of a site."""
    return f"{_PREFIX}{fleet}/site/{site}"


def identity_uri(fleet: str, name: str) -> str:
    """Return the URI of a member."""
    return f"{_PREFIX}{fleet}/device/{name}"


def identity_of_uri(uri: str) -> tuple[str, str]:
    """Return fleet and name of a member.

    Raises:
        InvalidCertificateError: It is not the URI of a member.
    """
    fleet, _, rest = uri.removeprefix(_PREFIX).partition("/")
    kind, _, name = rest.partition("/")
    if not uri.startswith(_PREFIX) or kind != "device" or not is_id(fleet) or not is_id(name):
        raise InvalidCertificateError(f"its name {uri!r} is not spiffe://<fleet>/device/<name>")
    return fleet, name


def read_certificate(fields: Mapping[str, Any] | None) -> Certificate:
    """Return the fields of a verified certificate, given as `SSLSocket.getpeercert` returns it.

    Raises:
        InvalidCertificateError: There is no certificate, or it is not a member's.
    """
    if not fields:
        raise InvalidCertificateError("there is no certificate")
    uris = [value for kind, value in fields.get("subjectAltName", ()) if kind == "URI"]
    if not uris:
        raise InvalidCertificateError("it is not a device, but the backbone broker")
    if len(uris) != 1:
        raise InvalidCertificateError(
            f"its certificate has {len(uris)} URI names, but a member's has exactly one"
        )
    fleet, name = identity_of_uri(uris[0])
    subject = [pair for names in fields.get("subject", ()) for pair in names]
    units = [value for key, value in subject if key == "organizationalUnitName"]
    sites = [value for key, value in subject if key == "localityName"]
    try:
        role = Role(units[0] if len(units) == 1 else "")
        serial = int(fields["serialNumber"], 16)
        not_before, not_after = (
            ssl.cert_time_to_seconds(fields[field]) * 1000 for field in ("notBefore", "notAfter")
        )
    except (KeyError, ValueError):
        raise InvalidCertificateError(
            f"the certificate of {name} has no valid role, serial number or dates"
        ) from None
    site = sites[0] if sites else ""
    return Certificate(Identity(fleet, name, role), serial, not_before, not_after, site)


def certificate_time(own: WallClockReading, signed_ms: int, neighbours_ms: int) -> WallClockReading:
    """Return the time against which certificates are checked.

    The authority never signs a future date. So if this device's clock is behind the newest signed date, it is wrong,
    even if the system reports it as synchronised; only then are the neighbours' clocks used. An unsynchronised clock is
    capped at GRACE_DAYS after that date, so it locks out no device whose certificate was valid then.

    Args:
        own: This device's clock.
        signed_ms: The newest date that the authority is known to have signed.
        neighbours_ms: The time by the clocks of the neighbours.
    """
    is_behind = own.now_ms < signed_ms
    if own.synchronised and not is_behind:
        return own
    now_ms = neighbours_ms if is_behind else own.now_ms
    latest_ms = signed_ms + GRACE_DAYS * DAY_MS
    return WallClockReading(max(signed_ms, min(now_ms, latest_ms)), synchronised=False)


def certificate_status(
    certificate: Certificate, revoked: Collection[int], moment: WallClockReading
) -> CertificateStatus:
    """Return whether a certificate is valid at a moment.

    Args:
        certificate: The certificate; its signature was verified before.
        revoked: Serial numbers of revoked certificates.
        moment: The time.
    """
    if certificate.serial in revoked:
        return CertificateStatus.REVOKED
    if moment.synchronised and moment.now_ms + CLOCK_SKEW_MS < certificate.not_before_ms:
        return CertificateStatus.EARLY
    if moment.now_ms <= certificate.not_after_ms:
        return CertificateStatus.GOOD
    has_grace = certificate.identity.role is Role.DEVICE
    if has_grace and moment.now_ms <= certificate.not_after_ms + GRACE_DAYS * DAY_MS:
        return CertificateStatus.GRACE
    return CertificateStatus.EXPIRED
