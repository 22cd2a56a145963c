"""Integrity tags of bundles: where they are added and which bytes they cover.

A tag covers all header bytes before `tag_kind`, and the body as it is sent. An expired bundle is sent without its body,
so the tag holds a digest of the body, and header and digest are authenticated together.

The mesh core has no keys and no cryptography. An `Authenticator` creates and checks tags, and decides which devices may
publish what. Without one (in the simulator, or on a device without an identity) bundles have no tags and none are
checked. A `TagFault` describes what is wrong, and whether the neighbour that sent the bundle is to blame.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from flockmq_broker.mesh.wire.bundle import TAG_HEAD, Header, encode_header

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Message

CONTROL_LANES: Final = 2
"""The number of control lanes (priority 0). Their bundles are always signed by the origin, so no relay can forge them.
"""


class UntrustedCertificateError(ValueError):
    """Raised for a certificate that does not belong to a device of the fleet. The text says why."""


class TagFault(NamedTuple):
    """Describes why a bundle's tag was not accepted."""

    reason: str
    """Why the tag was refused. The text is counted in the statistics, and reported if the neighbour is to blame."""
    blamed: bool = False
    """Whether the neighbour that sent the bundle is to blame: relays must check what they forward."""
    signer: int = 0
    """The key whose certificate is missing on this device; 0 for none."""
    is_revoked: bool = False
    """Whether the origin's certificate is revoked. Other devices may have stored the bundle before that."""
    is_of_other_key: bool = False
    """Whether the sender uses another fleet key than this device."""


class Authorisation(NamedTuple):
    """The result of checking which messages of an authentic bundle its origin may publish."""

    misplaced: str
    """A topic that needs a signed lane but was sent on another, which invalidates the bundle; otherwise empty."""
    allowed: list[Message]
    refused: list[Message]
    """Messages that the origin may not publish; the others are valid."""


class Authenticator(Protocol):
    """Creates and checks integrity tags, and decides which devices may publish what."""

    def make_tag(self, lane: int, covered: bytes, body: bytes) -> tuple[int, bytes]:
        """Return the kind and bytes of the tag for a bundle."""
        ...

    def is_current(self, header: Header) -> bool:
        """Return whether a stored bundle's tag still uses the current kind and key; if not, it is replaced at boot."""
        ...

    def has_earlier_key(self, header: Header) -> bool:
        """Return whether a bundle is tagged with an earlier fleet key. Any device that holds it can tag it anew."""
        ...

    def is_revoked(self, header: Header) -> bool:
        """Return whether a signed bundle's certificate is known to be revoked."""
        ...

    def precedes_revocation(self, header: Header, clock: int) -> bool:
        """Return whether a stamp is no later than the revocation of a signed bundle's certificate."""
        ...

    def check_tag(self, header: Header, covered: bytes, body: bytes) -> TagFault | None:
        """Check a received bundle's tag. The body is empty if the bundle had expired."""
        ...

    def authorise(self, header: Header, messages: list[Message]) -> Authorisation | None:
        """Check what the origin of an authentic bundle may publish; None if all messages are valid.

        The result depends on the bundle alone and is the same on every device. Otherwise retained maps would never
        agree.
        """
        ...

    def may_publish(self, origin: str, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a device may set this retained value. The result is the same on every device."""
        ...

    def is_withdrawn(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether `may_publish` refuses a value only because the operator who signed it has been revoked."""
        ...

    @property
    def policy(self) -> object:
        """Return an object that is replaced when `may_publish` may give new results, such as after a revocation."""
        ...

    def requires_signature(self, lane: int) -> bool:
        """Return whether bundles on a lane must be signed by their origin; a shared key is not enough."""
        ...

    def is_ranked(self, topic: str) -> bool:
        """Return whether a topic's retained values are ordered by a rank before their clock, per the topic contract."""
        ...

    def is_refutable(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a value is a status that its device can replace with one of a higher rank."""
        ...

    def needs_proof(self, topic: str) -> bool:
        """Return whether a retained value is accepted from a neighbour only with its origin's signed bundle."""
        ...

    def certificate(self, signer: int) -> bytes | None:
        """Return the certificate of a key for a neighbour, or None if it is unknown."""
        ...

    def restore_certificates(self, stored: dict[int, bytes]) -> None:
        """Trust the certificates of the stored state, by signer, if they belong to the fleet."""
        ...

    def take_unstored_certificates(self) -> dict[int, bytes | None]:
        """Return the certificates that have changed since the last call, by signer; None for a dropped one."""
        ...

    def add_certificate(self, certificate: bytes) -> int:
        """Trust a certificate from now on. Returns its key.

        Raises:
            UntrustedCertificateError: It does not belong to the fleet.
        """
        ...


def with_tag(
    header: Header, body: bytes, authenticator: Authenticator | None
) -> tuple[Header, bytes]:
    """Add the tag to the header of a bundle. Returns the new header, and its bytes."""
    if authenticator is None:
        return header, encode_header(header)
    if header.tag_kind:
        header = header._replace(tag_kind=0, tag=b"")
    covered = encode_header(header)[: -TAG_HEAD.size]
    kind, tag = authenticator.make_tag(header.lane, covered, body)
    header = header._replace(tag_kind=kind, tag=tag)
    return header, b"".join((covered, TAG_HEAD.pack(kind, len(tag)), tag))


def covered_bytes(header: Header, head: bytes) -> bytes:
    """Return the header bytes that the tag covers."""
    return head[: len(head) - TAG_HEAD.size - len(header.tag)]
