"""Creates and checks the integrity tags of bundles, which prove that a bundle comes from the origin that it names.

A bundle gets one of two kinds of tag (docs/developers/protocol/integrity.md has the bytes):

- `mac`: HMAC-SHA256 under a key that all devices of the fleet share. It detects corruption, and bundles created outside
  the fleet. Any device of the fleet could forge it.
- `signed`: a signature with the private key of the origin's certificate. No other device can forge it, relays included.

Control lanes are always signed. For the other lanes `TagStrength` decides. A device without a fleet key signs
everything.

A signature is valid if the certificate (`signers.py`) names the bundle's origin, is not revoked, and had not passed its
grace period when the bundle was created. A fleet key is valid until OVERLAP_MS after the next key came into use. A
bundle's creation time is taken from its own stamp, since the bundle may have been stored. But a stamp may be in the
future, because the origin's clock is ahead or because the bundle replaces a value from such a clock. So a key or
certificate counts as expired only if it has also expired by the current time.

The files of the identity are assumed to be verified by `security/trust.py`. A failed check returns a `TagFault`, and
the bundle is not used.

Measured times in us: HMAC-SHA256 1.0, keyed BLAKE2b 0.7, SHA-256 of 8 KB 6.9; P-256 signs in 18 and verifies in 61,
Ed25519 in 26 and 68. So bundles are signed with the key of the certificate, and no second key needs a certificate.

Source: RFC 2104, FIPS 186-5.
"""

from __future__ import annotations

from functools import partial
from hashlib import sha256
from hmac import compare_digest
from typing import TYPE_CHECKING, Final, NamedTuple

from cryptography.exceptions import InvalidSignature

from flockmq_broker.base.files.background_writes import RunWrite, write_now
from flockmq_broker.base.files.secret_file import read_secret
from flockmq_broker.base.files.state_file import StateFile
from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.wire.tags import CONTROL_LANES, TagFault
from flockmq_broker.security.acl.permissions import (
    OriginPermissions,
    is_control_topic,
    needs_signature,
    refutable_status,
)
from flockmq_broker.security.identity.certificates import SIGNATURE, public_key_of, read_key
from flockmq_broker.security.identity.folder import (
    AUTHORITY_FILE,
    FLEET_KEY_FILE,
    KEY_FILE,
)
from flockmq_broker.security.identity.member import InvalidCertificateError
from flockmq_broker.security.identity.pem import FLEET_KEY, read_authority, read_pem
from flockmq_broker.security.signing.fleet_key import OVERLAP_MS, KeyNotice, read_notice
from flockmq_broker.security.signing.mac_key import MacKey
from flockmq_broker.security.signing.model_trust import ModelTrust
from flockmq_broker.security.signing.signers import Signers
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.topics.contract import Rank, classify

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

    from flockmq_broker.mesh.wire.bundle import Header, Message
    from flockmq_broker.mesh.wire.tags import Authorisation

MAC: Final = 1
"""The `tag_kind` of the wire format for `mac`."""
SIGNED: Final = 2
"""The `tag_kind` for `signed`."""
_DIGEST_BYTES: Final = 32
_MAC_BYTES: Final = 16
"""Half of HMAC-SHA256, as RFC 2104 allows: 128 bits cannot be guessed."""
_MAC_COVERED: Final = 4 + _DIGEST_BYTES
"""Fleet key number and digest, which precede the code in a `mac` tag."""
_MAC_TAG: Final = _MAC_COVERED + _MAC_BYTES
_SIGN_COVERED: Final = 8 + _DIGEST_BYTES
"""Signer and digest, which precede the signature in a `signed` tag."""
_MAC_KIND: Final = bytes((MAC,))
_SIGNED_PREFIX: Final = b"flockmq bundle 1\0" + bytes((SIGNED,))
"""Domain separator that precedes all signed data, because the same key also signs in TLS."""
_NO_END: Final = 1 << 63
"""A stamp later than all others."""
_SIGNERS_END: Final = 1 << 63
"""Signers are 63-bit numbers above 0."""
_UNTAGGED: Final = TagFault(
    "it has no tag; check that its device and the neighbour have an identity", blamed=True
)
_UNKNOWN_KIND: Final = TagFault("its tag is of a kind that this device does not know")
_UNSIGNED: Final = TagFault("its lane needs a signature", blamed=True)
_BAD_TAG: Final = TagFault("its tag is invalid", blamed=True)
_BAD_BODY: Final = TagFault("its body does not match its tag", blamed=True)
_WRONG_SIGNER: Final = TagFault("it is signed by another device than its origin", blamed=True)
_UNKNOWN_KEY: Final = TagFault("its fleet key is not known to this device", is_of_other_key=True)
_OLD_KEY: Final = TagFault("its fleet key had been replaced when it was made", is_of_other_key=True)
_EXPIRED: Final = TagFault("its certificate had expired")
_REVOKED: Final = TagFault("its certificate is revoked", is_revoked=True)


class TagStatistics(NamedTuple):
    """Statistics of a device's integrity tags."""

    strength: str
    fleet_key: int
    """Number of the newest fleet key; 0: this device has none, and signs everything."""
    signers: int
    """How many other devices' certificates are known."""


class _FleetKey(NamedTuple):
    """A fleet key for checking tags."""

    mac: MacKey
    until: int
    """The first hybrid clock value at which the key is no longer valid."""


def mac_tag(number: bytes, key: MacKey, covered: bytes, body: bytes) -> bytes:
    """Return a `mac` tag: the key's number (4 bytes), the body's digest, and the code over header, number, digest."""
    tag = number + sha256(body).digest()
    return tag + key.code(covered + _MAC_KIND + tag)[:_MAC_BYTES]


def signed_bytes(covered: bytes, tag: bytes) -> bytes:
    """Return the bytes that the signature in a `signed` tag covers. `tag` is the part before the signature."""
    return b"".join((_SIGNED_PREFIX, covered, tag))


class BundleAuthenticator:
    """Creates and checks the tags of one device: its `flockmq_broker.mesh.wire.tags.Authenticator`.

    Args:
        directory: The device's identity folder.
        fleet: The name of its fleet.
        name: The name of the device.
        revoked: Returns the serial numbers of revoked certificates.
        strength: How bundles are tagged on lanes other than control lanes.
        now_ms: Returns the time by which certificates are checked.
        revoked_ms: Returns the time by which a serial number was revoked; 0 if that is unknown.

    Raises:
        InvalidCertificateError: The files in the folder do not match.
        SecretUnusable: Other users of this machine may read the key.
    """

    def __init__(
        self,
        directory: Path,
        fleet: str,
        name: str,
        revoked: Callable[[], Collection[int]],
        strength: TagStrength,
        now_ms: Callable[[], int],
        revoked_ms: Callable[[int], int] = lambda _: 0,
    ) -> None:
        self._fleet = fleet
        self._name = name
        self._revoked = revoked
        self._revoked_ms = revoked_ms
        self._strength = strength
        self._now_ms = now_ms
        self._private_key = read_key(read_secret(directory / KEY_FILE, "key of this device"))
        self._authority = read_authority(directory / AUTHORITY_FILE)
        self.signers = Signers(directory, fleet)
        """The devices whose signatures can be checked."""
        self.models = ModelTrust(fleet, self._authority, revoked)
        """Checks model manifests."""
        self._cached_revocations: object = None
        self._revoked_devices: frozenset[str] = frozenset()
        """The names of revoked devices, computed from the revocations in `_cached_revocations`."""
        self.revoked_devices()
        self._permissions = OriginPermissions(self.models.accepts)
        self._fleet_keys: dict[bytes, _FleetKey] = {}
        """The fleet keys by number, encoded as in a tag."""
        self._fleet_key_number = b""
        """The number of the fleet key that tags new bundles; empty if there is none."""
        self._notice = KeyNotice(0, whole=False, keys=())
        self._notice_pem = b""
        self._notice_unsaved = False
        consequence = "the device signs everything until it gets the key again"
        self._notice_file = StateFile(directory / FLEET_KEY_FILE, consequence)
        self._signer = self.signers.own_number.to_bytes(8, "big")
        """This device's signer number, encoded as in a tag."""
        self._read_notice()

    # For the mesh.

    def make_tag(self, lane: int, covered: bytes, body: bytes) -> tuple[int, bytes]:
        """Return the kind and bytes of the tag for a bundle."""
        if self._uses_mac(lane):
            number = self._fleet_key_number
            return MAC, mac_tag(number, self._fleet_keys[number].mac, covered, body)
        tag = self._signer + sha256(body).digest()
        return SIGNED, tag + self._private_key.sign(signed_bytes(covered, tag), SIGNATURE)

    def is_current(self, header: Header) -> bool:
        """Return whether the tag of a stored bundle of this device has the kind and key that a new one would have."""
        if self._uses_mac(header.lane):
            return header.tag_kind == MAC and header.tag[:4] == self._fleet_key_number
        return header.tag_kind == SIGNED and header.tag[:8] == self._signer

    def has_earlier_key(self, header: Header) -> bool:
        """Return whether a bundle is tagged with an earlier fleet key than `make_tag` would use."""
        is_shared = header.tag_kind == MAC and self._uses_mac(header.lane)
        return is_shared and header.tag[:4] < self._fleet_key_number

    def is_revoked(self, header: Header) -> bool:
        """Return whether a signed bundle's certificate is known to be revoked."""
        signer = self.signers.get(int.from_bytes(header.tag[:8], "big"))
        return signer is not None and signer.serial in self._revoked()

    def precedes_revocation(self, header: Header, clock: int) -> bool:
        """Return whether a stamp is no later than the revocation of a signed bundle's certificate."""
        signer = self.signers.get(int.from_bytes(header.tag[:8], "big"))
        return signer is not None and clock >> LOGICAL_BITS < self._revoked_ms(signer.serial)

    def check_tag(self, header: Header, covered: bytes, body: bytes) -> TagFault | None:
        """Return what is wrong with the tag of a received bundle, or None. The body is empty if the bundle expired."""
        kind, tag = header.tag_kind, header.tag
        if kind == SIGNED:
            return self._check_signature(header, covered, body)
        if kind != MAC:
            return _UNTAGGED if kind == 0 else _UNKNOWN_KIND
        if self.requires_signature(header.lane):
            return _UNSIGNED
        if len(tag) != _MAC_TAG:
            return _BAD_TAG
        # A revoked device still has the previous fleet key, and may reach this device through a hub.
        if header.origin in self._revoked_devices:
            return _REVOKED
        key = self._fleet_keys.get(tag[:4])
        if key is None:
            return _UNKNOWN_KEY
        if body and sha256(body).digest() != tag[4:_MAC_COVERED]:
            return _BAD_BODY
        expected = key.mac.code(covered + _MAC_KIND + tag[:_MAC_COVERED])
        if not compare_digest(expected[:_MAC_BYTES], tag[_MAC_COVERED:]):
            return _BAD_TAG
        return _OLD_KEY if self._has_expired(key.until, header) else None

    def _has_expired(self, until: int, header: Header) -> bool:
        """Return whether a validity ending at `until` has ended both by the bundle's stamp and by the current time."""
        return header.clock >= until and self._now_ms() << LOGICAL_BITS >= until

    def _check_signature(self, header: Header, covered: bytes, body: bytes) -> TagFault | None:
        tag = header.tag
        if len(tag) <= _SIGN_COVERED:
            return _BAD_TAG
        number = int.from_bytes(tag[:8], "big")
        signer = self.signers.get(number)
        if signer is None:
            return (
                TagFault("its certificate is not known yet", signer=number)
                if 0 < number < _SIGNERS_END
                else _BAD_TAG
            )
        if self._has_expired(signer.until, header):
            if not self.signers.may_request_newer(number):
                return _EXPIRED
            return TagFault("its certificate had expired; there may be a newer one", signer=number)
        if signer.name != header.origin:
            return _WRONG_SIGNER
        if body and sha256(body).digest() != tag[8:_SIGN_COVERED]:
            return _BAD_BODY
        try:
            signed = signed_bytes(covered, tag[:_SIGN_COVERED])
            signer.public_key.verify(tag[_SIGN_COVERED:], signed, SIGNATURE)
        except InvalidSignature:
            return _BAD_TAG
        self.signers.mark_used(number)
        return _REVOKED if signer.serial in self._revoked() else None

    def authorise(self, header: Header, messages: list[Message]) -> Authorisation | None:
        """Return which messages of an authentic bundle its origin may not publish; None if it may publish all."""
        return self._permissions.rule(header.origin, header.lane, messages)

    def may_publish(self, origin: str, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a device may set this retained value."""
        return self._permissions.may_publish(origin, topic, payload, rank)

    def is_withdrawn(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether `may_publish` refuses a value only because the operator who signed it has been revoked."""
        return needs_signature(topic) and self.models.is_withdrawn(topic, payload, rank)

    @property
    def policy(self) -> object:
        """The revoked certificates: a new object after each revocation, when `may_publish` may give new results."""
        return self._revoked()

    def requires_signature(self, lane: int) -> bool:
        """Return whether bundles on a lane need a signature, so that only their origin can have made them."""
        return lane < CONTROL_LANES or self._strength is TagStrength.SIGNED

    def is_ranked(self, topic: str) -> bool:
        """Return whether the contract gives the values of a topic a rank."""
        return classify(topic).rank is not Rank.NONE

    def is_refutable(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a value is a status that its device can replace with one of a higher rank."""
        return refutable_status(topic, payload, rank) is not None

    def needs_proof(self, topic: str) -> bool:
        """Return whether a retained value is accepted from a neighbour only with its origin's signed bundle."""
        return self._strength is TagStrength.SIGNED or is_control_topic(topic)

    def certificate(self, signer: int) -> bytes | None:
        """Return the certificate of a signer for a neighbour, or None if it is not known."""
        return self.signers.certificate(signer)

    def add_certificate(self, certificate: bytes) -> int:
        """Trust a certificate from now on. Returns its signer.

        Raises:
            UntrustedCertificateError: It does not belong to a device of this fleet.
        """
        number = self.signers.add(certificate)
        if self._revoked():
            self._revoked_devices = self.signers.revoked_names(self._revoked())
        return number

    def restore_certificates(self, stored: dict[int, bytes]) -> None:
        """Trust the certificates of the stored state, by signer, if they belong to the fleet."""
        self.signers.restore(stored)
        self._revoked_devices = self.signers.revoked_names(self._revoked())

    def take_unstored_certificates(self) -> dict[int, bytes | None]:
        """Return the certificates that have changed since the last call, by signer; None for a dropped one."""
        return self.signers.take_unstored()

    # For the device.

    def revoked_devices(self) -> frozenset[str]:
        """Return the devices that are revoked, and not replaced by one of the same name. Their bundles are refused."""
        revoked = self._revoked()
        if revoked is not self._cached_revocations:
            self._cached_revocations, self._revoked_devices = (
                revoked,
                self.signers.revoked_names(revoked),
            )
        return self._revoked_devices

    def adopt_key(self, pem: bytes, run: RunWrite = write_now) -> bool:
        """Use the fleet keys in a notice from now on, and store them. Returns False if that changes nothing.

        Raises:
            InvalidCertificateError: The authority has not signed it, or it has no key for this device.
            SecretUnusable: The keys are in use, but could not be stored; the next call tries again.
        """
        if pem != self._notice_pem and self._use_notice(pem):
            self._notice_unsaved = True
        if not self._notice_unsaved:
            return False
        run(partial(self._notice_file.write, self._notice_pem))
        self._notice_unsaved = False
        return True

    @property
    def notice_pem(self) -> bytes:
        """The current notice of the fleet key if it is for all devices; otherwise empty."""
        return self._notice_pem if self._notice.whole else b""

    def statistics(self) -> TagStatistics:
        """Return how this device tags its bundles."""
        newest = self._notice.keys[-1].number if self._notice.keys else 0
        return TagStatistics(self._strength.value, newest, len(self.signers) - 1)

    def _uses_mac(self, lane: int) -> bool:
        """Return whether this device's bundles on a lane are tagged with the fleet key."""
        return (
            lane >= CONTROL_LANES
            and self._strength is TagStrength.MAC
            and bool(self._fleet_key_number)
        )

    def _read_notice(self) -> None:
        """Use the stored fleet keys. If the file is damaged, other devices send the keys again."""
        try:
            self._use_notice(read_pem(self._notice_file.path, FLEET_KEY))
        except FileNotFoundError:
            return
        except (IsADirectoryError, InvalidCertificateError) as error:
            self._notice_file.keep_damaged(str(error))

    def _use_notice(self, pem: bytes) -> bool:
        """Use the fleet keys in a notice, unless the current notice is at least as new."""
        authority, _ = public_key_of(self._authority)
        notice = read_notice(pem, authority, self._fleet, self._name, self._private_key)
        current_version = (self._notice.number, self._notice.whole)
        if (notice.number, notice.whole) <= current_version:
            return False
        if not notice.keys:
            raise InvalidCertificateError(f"it has no key for {self._name}")
        self._notice, self._notice_pem = notice, pem
        ends = [key.from_ms + OVERLAP_MS << LOGICAL_BITS for key in notice.keys[1:]]
        self._fleet_keys = {
            key.number.to_bytes(4, "big"): _FleetKey(MacKey(key.secret), until)
            for key, until in zip(notice.keys, [*ends, _NO_END], strict=True)
        }
        self._fleet_key_number = notice.keys[-1].number.to_bytes(4, "big")
        return True
