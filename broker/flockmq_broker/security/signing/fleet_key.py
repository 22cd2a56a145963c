"""The fleet's shared keys, and the notices in which its authority distributes them to the devices.

The authority generates random keys, numbers them, and distributes the newest FLEET_KEYS_MAX, so that bundles tagged
before a change of key can still be checked. A notice contains these keys once for each device, encrypted for the key of
the device's certificate, and is signed as a whole. So it may be sent over any connection and through any device: only
the devices can read the keys, and only the authority can make a notice. The notice with the highest number is valid.

Format: PEM with its own label, around a signature (ECDSA, P-256, SHA-256) and the msgpack that it covers. The keys are
encrypted with AES key wrap. Its key is derived with HKDF-SHA256 from an ECDH secret between a key made for this notice
and the device's key.

Keys are never logged or shown.

Source: RFC 5869 for HKDF, RFC 3394 for key wrap, SP 800-56A for the agreement.
"""

from __future__ import annotations

import binascii
import secrets
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from flockmq_broker.security.identity.certificates import SIGNATURE
from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS
from flockmq_broker.security.identity.member import InvalidCertificateError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_broker.security.identity.certificates import Key, PublicKey

SECRET_BYTES: Final = 32
FLEET_KEYS_MAX: Final = 3
"""Keys in a notice: the one in use and the two before it."""
KEY_DAYS: Final = 30
"""Age at which `flockmq fleet keep` replaces the key. FLEET_KEYS_MAX keys then cover more than OVERLAP_MS. An estimate,
not measured."""
OVERLAP_MS: Final = GRACE_DAYS * DAY_MS
"""How long a key remains valid after the next one came into use, by the stamp of the bundle: a device that was offline
brings bundles that it tagged in the meantime. The same as the grace period of its certificate."""
NOTICE_BYTES_MAX: Final = 200 * 1024
"""Maximum size of a notice: enough for a thousand devices, and less than the 256 KiB of a control message."""
_BEGIN: Final = "-----BEGIN FLOCKMQ FLEET KEY-----"
_END: Final = "-----END FLOCKMQ FLEET KEY-----"
_SIGNED_AS: Final = b"flockmq fleet key 1\0"
_CURVE: Final = ec.SECP256R1()


class FleetKey(msgspec.Struct, frozen=True):
    """A shared key of a fleet."""

    number: int
    from_ms: int
    """When the key came into use, in milliseconds since 1970."""
    secret: bytes


class KeyNotice(NamedTuple):
    """A notice, as one device reads it."""

    number: int
    whole: bool
    """Whether the notice has the keys for all devices, not only for one."""
    keys: tuple[FleetKey, ...]
    """The keys, oldest first; empty if the notice is not for this device."""


class _NoticeBody(msgspec.Struct, array_like=True):
    """The signed part of a notice."""

    fleet: str
    number: int
    whole: bool
    keys: list[tuple[int, int]]
    """Number and `from_ms` of each key."""
    ephemeral: bytes
    """The public key made for this notice, as a compressed point."""
    wrapped: dict[str, bytes]
    """By device: the concatenated secrets, encrypted."""


def new_key(number: int, now_ms: int) -> FleetKey:
    """Generate a key that is in use from now on."""
    return FleetKey(number, now_ms, secrets.token_bytes(SECRET_BYTES))


def key_of_site(key: FleetKey, site: str) -> FleetKey:
    """Derive the key for the devices of one site. Devices of other sites cannot compute it."""
    info = b"flockmq site key 1\0" + site.encode()
    secret = HKDF(hashes.SHA256(), SECRET_BYTES, None, info).derive(key.secret)
    return FleetKey(key.number, key.from_ms, secret)


def make_notice(
    authority: Key,
    fleet: str,
    number: int,
    keys: Sequence[FleetKey],
    devices: Mapping[str, PublicKey],
    *,
    whole: bool,
) -> bytes:
    """Return a new notice as PEM.

    Args:
        authority: The authority's private key.
        fleet: The name of the fleet.
        number: Must exceed that of all earlier notices.
        keys: The keys to distribute, oldest first.
        devices: The devices that can read it, with their public keys.
        whole: Whether these are all devices of the fleet.
    """
    ephemeral = ec.generate_private_key(_CURVE)
    joined = b"".join(key.secret for key in keys)
    wrapped = {
        name: aes_key_wrap(_wrapping_key(ephemeral, public_key, fleet, name, number), joined)
        for name, public_key in devices.items()
    }
    point = ephemeral.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    numbers = [(key.number, key.from_ms) for key in keys]
    content = msgspec.msgpack.encode(_NoticeBody(fleet, number, whole, numbers, point, wrapped))
    signature = authority.sign(_SIGNED_AS + content, SIGNATURE)
    text = b64encode(msgspec.msgpack.encode((signature, content))).decode()
    lines = [text[at : at + 64] for at in range(0, len(text), 64)]
    return "\n".join([_BEGIN, *lines, _END, ""]).encode()


def read_notice(
    pem: bytes, authority: PublicKey, fleet: str, name: str, private_key: Key
) -> KeyNotice:
    """Verify a notice, and decrypt the keys for one device.

    Args:
        pem: The notice.
        authority: The authority's public key.
        fleet: The name of the device's fleet.
        name: The name of the device.
        private_key: The device's private key.

    Raises:
        InvalidCertificateError: It is not a notice, is for another fleet, or was not signed by the authority.
    """
    content = _verified(pem, authority)
    if content.fleet != fleet:
        raise InvalidCertificateError(f"it is for fleet {content.fleet}")
    wrapped = content.wrapped.get(name)
    if wrapped is None:
        return KeyNotice(content.number, content.whole, ())
    try:
        point = ec.EllipticCurvePublicKey.from_encoded_point(_CURVE, content.ephemeral)
        wrapping_key = _wrapping_key(private_key, point, fleet, name, content.number)
        joined = aes_key_unwrap(wrapping_key, wrapped)
    except (ValueError, InvalidUnwrap):
        raise InvalidCertificateError("it cannot be decrypted with this device's key") from None
    if len(joined) != SECRET_BYTES * len(content.keys):
        raise InvalidCertificateError("the number of its keys does not match its list")
    keys = (
        FleetKey(number, from_ms, joined[at * SECRET_BYTES : (at + 1) * SECRET_BYTES])
        for at, (number, from_ms) in enumerate(content.keys)
    )
    return KeyNotice(content.number, content.whole, tuple(keys))


def numbers_in_notice(pem: bytes, authority: PublicKey) -> tuple[int, list[tuple[int, int]]]:
    """Return the number of a notice, and the number and `from_ms` of each key in it.

    Raises:
        InvalidCertificateError: It is not a notice, or was not signed by the authority.
    """
    content = _verified(pem, authority)
    return content.number, content.keys


def _verified(pem: bytes, authority: PublicKey) -> _NoticeBody:
    """Return the content of a notice. The signature is verified before the content is decoded."""
    text = pem.decode(errors="replace").strip()
    if len(pem) > NOTICE_BYTES_MAX or not text.startswith(_BEGIN) or not text.endswith(_END):
        raise InvalidCertificateError("it is not a fleet key notice")
    try:
        packed = b64decode("".join(text.splitlines()[1:-1]), validate=True)
        signature, content = msgspec.msgpack.decode(packed, type=tuple[bytes, bytes])
        authority.verify(signature, _SIGNED_AS + content, SIGNATURE)
        return msgspec.msgpack.decode(content, type=_NoticeBody)
    except InvalidSignature:
        raise InvalidCertificateError("the fleet's authority has not signed it") from None
    except (ValueError, binascii.Error):
        raise InvalidCertificateError("it is a damaged notice of a fleet key") from None


def _wrapping_key(private: Key, public: PublicKey, fleet: str, name: str, number: int) -> bytes:
    """Return the key that encrypts the fleet keys for one device in one notice."""
    info = _SIGNED_AS + f"{fleet}\0{name}\0{number}".encode()
    return HKDF(hashes.SHA256(), SECRET_BYTES, None, info).derive(
        private.exchange(ec.ECDH(), public)
    )
