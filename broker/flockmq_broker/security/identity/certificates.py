"""Creates and reads a fleet's keys, certificates, certificate requests and revocation lists; no other module does.

Keys use the elliptic curve P-256. Of the curves that TLS 1.3 offers it is the one that OpenSSL, mbedTLS on
microcontrollers and browsers all accept, and so every MQTT client; the latter two refuse Ed25519. Only a device's
certificate is valid for a server, so a viewer cannot pose as a device.

Importing this module takes 12 MB of memory. Devices need it for the tags of bundles; programs without tags read
certificates with `member.py` alone.

Source: RFC 5280 for certificates and revocation lists, RFC 2986 for requests, SPIFFE for the URI names.
"""

from __future__ import annotations

import ipaddress
import re
import secrets
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from flockmq_broker.security.identity.member import (
    Certificate,
    Identity,
    InvalidCertificateError,
    Role,
    fleet_uri,
    identity_of_uri,
    identity_uri,
)
from flockmq_broker.security.identity.pem import PRIVATE_KEY, pem_blocks
from flockmq_broker.security.identity.revoked import RANDOM_BITS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

Key: TypeAlias = ec.EllipticCurvePrivateKey
PublicKey: TypeAlias = ec.EllipticCurvePublicKey
Names: TypeAlias = x509.SubjectAlternativeName

PEM: Final = serialization.Encoding.PEM
SIGNATURE: Final = ec.ECDSA(hashes.SHA256())
"""The algorithm with which members and the authority sign anything but certificates."""
KEY_BITS: Final = 96
"""Bits of a serial number that are a hash of the member's key: too many for anybody to find another key that matches.
Together with RANDOM_BITS a serial number has at most 20 bytes."""
BACKDATED: Final = timedelta(hours=1)
"""Certificates are valid from this long before they are signed, since clocks of the fleet may be a little behind."""
_HOST: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,250}[A-Za-z0-9])?")


class Issuer(NamedTuple):
    """The key and certificate of a fleet's authority."""

    key: Key
    certificate: x509.Certificate


def make_key() -> Key:
    """Create a private key."""
    return ec.generate_private_key(ec.SECP256R1())


def key_bytes(key: Key) -> bytes:
    """Return a private key as PEM, without a password."""
    no_encryption = serialization.NoEncryption()
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, no_encryption)


def read_key(pem: bytes) -> Key:
    """Read a private key from PEM.

    Raises:
        InvalidCertificateError: It is not an elliptic curve key, or needs a password.
    """
    try:
        key = serialization.load_pem_private_key(pem_blocks(pem, PRIVATE_KEY), None)
    except InvalidCertificateError:
        raise
    except (ValueError, TypeError):
        raise InvalidCertificateError("it is not a private key in PEM format") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise InvalidCertificateError("it is not a key of elliptic curve P-256")
    return key


def self_signed(fleet: str, key: Key, now_ms: int, life: timedelta) -> x509.Certificate:
    """Create the certificate of a fleet's authority."""
    now = _time(now_ms)
    subject = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, fleet),
            x509.NameAttribute(NameOID.COMMON_NAME, f"authority of {fleet}"),
        ]
    )
    uri = x509.UniformResourceIdentifier(fleet_uri(fleet))
    public_key = key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + life)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(authority=True), critical=True)
        .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .sign(key, hashes.SHA256())
    )


def authority_id(pem: bytes) -> str:
    """Return a short digest of an authority's key. It tells fleets of the same name apart, and outlasts a renewal."""
    key = x509.load_pem_x509_certificate(pem).public_key()
    return x509.SubjectKeyIdentifier.from_public_key(key).digest[:4].hex()


def is_renewed_authority(pem: bytes, known_pem: bytes) -> bool:
    """Return whether `pem` is a later certificate of the authority in `known_pem`.

    Raises:
        InvalidCertificateError: `pem` is not a certificate, or its holder does not have the authority's key.
    """
    known_authority = x509.load_pem_x509_certificate(known_pem)
    with _reject_unreadable("it is not from this fleet's authority"):
        parsed = x509.load_pem_x509_certificate(pem)
        parsed.verify_directly_issued_by(known_authority)
        if parsed.public_key() != known_authority.public_key():
            raise InvalidCertificateError("it has a different key from this fleet's authority")
    return parsed.not_valid_after_utc > known_authority.not_valid_after_utc


def host_names(name: str, hosts: Sequence[str]) -> Names:
    """Return the host names of a device's certificate, for clients that check them.

    They are `hosts`, the device's name, also under `.local`, and localhost.

    Raises:
        InvalidCertificateError: One of `hosts` is neither an address nor a host name.
    """
    names: list[x509.GeneralName] = []
    for host in dict.fromkeys([*hosts, name, f"{name}.local", "localhost", "127.0.0.1"]):
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            if not _HOST.fullmatch(host):
                if host in hosts:
                    raise InvalidCertificateError(
                        f"{host!r} is neither an address nor a host name"
                    ) from None
                continue  # an id may begin or end with "-", but a host name may not
            names.append(x509.DNSName(host))
    return x509.SubjectAlternativeName(names)


def issue(
    issuer: Issuer,
    member: Identity,
    public_key: PublicKey,
    names: Iterable[x509.GeneralName],
    now_ms: int,
    life: timedelta,
    site: str = "",
    *,
    has_sites: bool = False,
) -> x509.Certificate:
    """Sign a certificate for a member of the fleet.

    The common name is only for other programs. Mosquitto uses it as the user name, so it is the site for a device, and
    the role for a person.

    Args:
        issuer: The fleet's authority.
        member: The member's identity.
        public_key: The member's key.
        names: Host names; URIs among them are left out.
        now_ms: The time, since 1970.
        life: How long the certificate is valid.
        site: The device's site; empty for a fleet that has only one.
        has_sites: Whether other devices have a site. If so, the name of a device without a site is not used as its
            common name, since it could equal the name of a site.
    """
    fleet, name, role = member
    now = _time(now_ms)
    uri = x509.UniformResourceIdentifier(identity_uri(fleet, name))
    hosts = [other for other in names if not isinstance(other, x509.UniformResourceIdentifier)]
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if role is Role.DEVICE:
        uses.append(ExtendedKeyUsageOID.SERVER_AUTH)
    user = site or (role if has_sites else name)
    if role is not Role.DEVICE or user in set(Role):
        user = role
    subject = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, fleet),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role),
            *([x509.NameAttribute(NameOID.LOCALITY_NAME, site)] if site else []),
            x509.NameAttribute(NameOID.COMMON_NAME, user),
        ]
    )
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject)
        .public_key(public_key)
        .serial_number(_serial_of(public_key))
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + life)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(x509.SubjectAlternativeName([uri, *hosts]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(signer, critical=False)
        .sign(issuer.key, hashes.SHA256())
    )


def _serial_of(key: PublicKey) -> int:
    """Return a new serial number for a member's key.

    All serial numbers of one key share a prefix, so revoking one of them revokes all (`RevokedSerials`).
    """
    digest = int.from_bytes(sha256(_spki(key)).digest())
    return digest >> (256 - KEY_BITS) << RANDOM_BITS | secrets.randbits(RANDOM_BITS)


def issue_for_broker(
    issuer: Issuer, fleet: str, key: PublicKey, hosts: Names, now_ms: int, life: timedelta
) -> x509.Certificate:
    """Sign a certificate for an external broker, which is not a member: devices neither link to it nor admit it.

    The certificate is also valid for clients, since the nodes of a broker cluster connect to each other.
    """
    now = _time(now_ms)
    subject = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, fleet),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, "broker"),
            x509.NameAttribute(NameOID.COMMON_NAME, f"backbone of {fleet}"),
        ]
    )
    # Strict clients, such as those of Python 3.13, refuse a certificate without this.
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + life)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(authority=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            ),
            critical=False,
        )
        .add_extension(hosts, critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(signer, critical=False)
        .sign(issuer.key, hashes.SHA256())
    )


def public_key_of(pem: bytes) -> tuple[PublicKey, Names]:
    """Return the key and the names in a member's certificate, without verifying who signed it.

    Raises:
        InvalidCertificateError: It is not a member's certificate.
    """
    with _reject_unreadable("it is not a member's certificate"):
        certificate = x509.load_pem_x509_certificate(pem)
        key = certificate.public_key()
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise InvalidCertificateError("its key is not of elliptic curve P-256")
    return key, names


def common_name(pem: bytes) -> str:
    """Return a certificate's common name, by which other brokers identify its holder."""
    (name,) = x509.load_pem_x509_certificate(pem).subject.get_attributes_for_oid(
        NameOID.COMMON_NAME
    )
    return str(name.value)


def dns_names(pem: bytes) -> frozenset[str]:
    """Return the host names in a member's certificate, without verifying who signed it.

    Raises:
        InvalidCertificateError: It is not a member's certificate.
    """
    _, names = public_key_of(pem)
    return frozenset(name.lower() for name in names.get_values_for_type(x509.DNSName))


def verify_member(der: bytes, authority_pem: bytes) -> tuple[Certificate, PublicKey]:
    """Verify that the authority signed a member's certificate, and return its fields and key.

    Dates and revocation are not checked.

    Raises:
        InvalidCertificateError: It is not a member's certificate, or the authority did not sign it.
    """
    authority = x509.load_pem_x509_certificate(authority_pem)
    with _reject_unreadable("it is not a member's certificate signed by this fleet's authority"):
        parsed = x509.load_der_x509_certificate(der)
        parsed.verify_directly_issued_by(authority)
        names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
        (unit,) = parsed.subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
        sites = parsed.subject.get_attributes_for_oid(NameOID.LOCALITY_NAME)
        fleet, name = identity_of_uri(uri)
        identity = Identity(fleet, name, Role(str(unit.value)))
        key = _check_curve(parsed.public_key())
    first_ms, last_ms = (
        int(moment.timestamp()) * 1000
        for moment in (parsed.not_valid_before_utc, parsed.not_valid_after_utc)
    )
    site = str(sites[0].value) if sites else ""
    return Certificate(identity, parsed.serial_number, first_ms, last_ms, site), key


def key_number(key: PublicKey) -> int:
    """Return a number from 1 to 2^63 - 1 that identifies a key: the beginning of its SHA-256."""
    return int.from_bytes(sha256(_spki(key)).digest()[:8], "big") >> 1 or 1


def _spki(key: PublicKey) -> bytes:
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_bytes(serialization.Encoding.DER, form)


def make_request(key: Key) -> bytes:
    """Create a certificate request, as PEM; it proves possession of the key and contains no name."""
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return request.sign(key, hashes.SHA256()).public_bytes(PEM)


def read_request(pem: bytes) -> PublicKey:
    """Return the public key in a certificate request.

    Raises:
        InvalidCertificateError: It is not a certificate request, or not signed with that key.
    """
    with _reject_unreadable("it is not a certificate request in PEM format"):
        request = x509.load_pem_x509_csr(pem)
        key, signed = _check_curve(request.public_key()), request.is_signature_valid
    if not signed:
        raise InvalidCertificateError("its signature does not match its key")
    return key


def make_revocation_list(
    issuer: Issuer, number: int, revoked: Iterable[tuple[int, int]], now_ms: int, site: str = ""
) -> bytes:
    """Sign a revocation list; return it as PEM.

    Args:
        issuer: The fleet's authority.
        number: Greater than that of any earlier list.
        revoked: Serial number of each revoked certificate, and when it was revoked, in milliseconds since 1970.
        now_ms: The time.
        site: The URI of the only site that the list is for; empty: it is for all.
    """
    now = _time(now_ms)
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(issuer.certificate.subject)
        .last_update(now)
        # The list's number shows which list is newer, regardless of clocks; the format requires this date.
        .next_update(now + timedelta(days=3_650))
        .add_extension(x509.CRLNumber(number), critical=False)
    )
    if site:
        names = x509.IssuerAlternativeName([x509.UniformResourceIdentifier(site)])
        builder = builder.add_extension(names, critical=False)
    for serial, revoked_ms in revoked:
        entry = x509.RevokedCertificateBuilder().serial_number(serial)
        builder = builder.add_revoked_certificate(entry.revocation_date(_time(revoked_ms)).build())
    return builder.sign(issuer.key, hashes.SHA256()).public_bytes(PEM)


def read_revocation_list(
    pem: bytes, authority_pem: bytes, site: str = ""
) -> tuple[int, frozenset[int]]:
    """Verify a revocation list, and return its number and the serial numbers in it.

    Args:
        pem: The list.
        authority_pem: The certificate of the fleet's authority.
        site: The URI of the site for which the list must be valid; empty: any.

    Raises:
        InvalidCertificateError: `pem` is not a revocation list, is for another site, or is not signed by the authority.
    """
    key = x509.load_pem_x509_certificate(authority_pem).public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey), "TLS accepted the authority's certificate"
    with _reject_unreadable("it is not a revocation list"):
        parsed = x509.load_pem_x509_crl(pem)
        number = parsed.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
        for extension in parsed.extensions:
            if site and isinstance(extension.value, x509.IssuerAlternativeName):
                sites = extension.value.get_values_for_type(x509.UniformResourceIdentifier)
                if site not in sites:
                    raise InvalidCertificateError(f"it is for {', '.join(sites)}")
        if parsed.is_signature_valid(key):
            return number, frozenset(entry.serial_number for entry in parsed)
    raise InvalidCertificateError("the fleet's authority did not sign it")


def revocation_times(pem: bytes) -> dict[int, int]:
    """Return by when each serial number of a verified list was revoked, in ms. Lists have only whole seconds."""
    return {
        entry.serial_number: (int(entry.revocation_date_utc.timestamp()) + 1) * 1000
        for entry in x509.load_pem_x509_crl(pem)
    }


def _check_curve(key: object) -> PublicKey:
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise InvalidCertificateError("its key is not of elliptic curve P-256")
    return key


@contextmanager
def _reject_unreadable(reason: str) -> Iterator[None]:
    """Raise `InvalidCertificateError` with this reason if parsing untrusted bytes fails in any way.

    Raises:
        InvalidCertificateError: Parsing failed. If the parsing code raises this error itself, it passes unchanged.
    """
    try:
        yield
    except InvalidCertificateError:
        raise
    except Exception:  # noqa: BLE001 - the library raises a dozen kinds of errors, and more with each release
        raise InvalidCertificateError(reason) from None


def _usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )


def _time(now_ms: int) -> datetime:
    return datetime.fromtimestamp(now_ms // 1000, UTC)
