"""Verifies the signature of a model manifest or of a setting, through a chain of keys up to the fleet's authority.

The chain: the fleet's authority signs the operator's certificate, the certificate's key signs the operator's first
model key, each model key signs the next one, and the last one signs the manifest. So a device needs only the
authority's certificate, which it got when it joined the fleet. Signatures cover the bytes as they were published, never
a new encoding of their content. The certificate must have been valid when the manifest was made, according to the
manifest itself. So a manifest stays valid after the certificate has expired.

The result is the same on every device and at any time, because retained maps would not agree otherwise. Revocations are
checked in `model_trust.py`. Replaced keys and old counters are rejected by each device from its own history
(`flockmq_agent/core/signed_documents`).

Source: TUF for the succession of keys (root rotation); RFC 8032 for Ed25519; X.509 for certificates.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, TypeAlias

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from msgspec import Meta

from flockmq_broker.security.identity.certificates import SIGNATURE, verify_member
from flockmq_broker.security.identity.member import CLOCK_SKEW_MS, InvalidCertificateError, Role
from flockmq_broker.security.signing.model_envelope import (
    KeyStatement,
    ManifestSignatureError,
    SignedKey,
    manifest_in,
    one_line,
    read_envelope,
)
from flockmq_broker.topics.contract import COUNTER_MAX, classify, parse
from flockmq_broker.topics.topic_names import Id  # noqa: TC001 - msgspec reads the annotations

if TYPE_CHECKING:
    from flockmq_broker.security.identity.certificates import PublicKey

_AtMs: TypeAlias = Annotated[int, Meta(ge=0, le=2**47 - 1)]


class ManifestHead(msgspec.Struct, frozen=True):
    """The manifest's fields that its signature depends on. `models/manifest.py` has the others."""

    site: Id
    name: Id
    counter: Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
    made_ms: _AtMs
    device: str = ""
    """The target device, if the manifest is a setting for a single device."""


class ManifestSignature(NamedTuple):
    """A valid signature of a manifest."""

    head: ManifestHead
    operator: str
    """The name of the operator who signed it."""
    serial: int
    """Serial number of the operator's certificate."""
    keys: tuple[tuple[int, bytes], ...]
    """Number and public key of each model key in the chain; the last one signed the manifest."""


_read_statement: Final = msgspec.json.Decoder(KeyStatement).decode
_read_head: Final = msgspec.json.Decoder(ManifestHead).decode


def signed_manifest(fleet: str, manifest: bytes, kind: str = "model") -> bytes:
    """Return the bytes that a manifest's signature covers. The kind is model, setting or refit."""
    return f"flockmq {kind} manifest 1\0{fleet}\0".encode() + manifest


def signed_key(statement: bytes) -> bytes:
    """Return the bytes that the signature of a model key covers."""
    return b"flockmq model key 1\0" + statement


def verify_manifest(
    payload: bytes, topic: str, fleet: str, authority_pem: bytes
) -> ManifestSignature:
    """Verify the signature of a published manifest. Revocations are not checked.

    Args:
        payload: As published.
        topic: Where it was published: a topic of class `model`, `setting` or `device-setting`.
        fleet: The name of the device's fleet.
        authority_pem: Certificate of the fleet's authority.

    Raises:
        ManifestSignatureError: No operator of the fleet signed it, or it is for another model.
    """
    signature = verify_document(payload, classify(topic).name, fleet, authority_pem)
    head, named = signature.head, parse(topic)
    if (head.site, head.name, head.device) != (
        named["site"],
        named["name"],
        named.get("device", ""),
    ):
        raise ManifestSignatureError(
            "another model's", f"it is for {head.name} of site {head.site}"
        )
    return signature


def verify_document(
    payload: bytes, kind: str, fleet: str, authority_pem: bytes
) -> ManifestSignature:
    """Verify that an operator has signed a document of a kind, wherever it was sent. Raises ManifestSignatureError."""
    envelope = read_envelope(payload)
    if msgspec.json.encode(envelope) != payload:  # base64 has several ways to write the same bytes
        raise ManifestSignatureError("unreadable", "it was re-encoded after it was signed")
    if not envelope.signature or not envelope.keys or not envelope.certificate:
        raise ManifestSignatureError("unsigned")
    try:
        certificate, public_key = verify_member(envelope.certificate, authority_pem)
    except InvalidCertificateError as error:
        raise ManifestSignatureError("wrong signature", f"the certificate: {error}") from None
    member, operator, role = certificate.identity
    if role is not Role.OPERATOR or member != fleet:
        raise ManifestSignatureError("not an operator", f"{role} {operator} of fleet {member}")
    keys = _verify_keys(envelope.keys, public_key, fleet, operator)
    manifest = manifest_in(envelope)
    _, last = keys[-1]
    signed = signed_manifest(fleet, manifest, kind)
    _verify(last, envelope.signature, signed, "the signature of the manifest does not match")
    try:
        head = _read_head(manifest)
    except (ValueError, RecursionError) as error:
        raise ManifestSignatureError("unreadable", one_line(error)) from None
    begins_ms, ends_ms = certificate.not_before_ms - CLOCK_SKEW_MS, certificate.not_after_ms
    if not begins_ms <= head.made_ms <= ends_ms:
        raise ManifestSignatureError(
            "certificate expired",
            f"the certificate of {operator} was not valid at the time of signing, by the signing machine's clock",
        )
    return ManifestSignature(head, operator, certificate.serial, keys)


def _verify_keys(
    keys: tuple[SignedKey, ...], certified: PublicKey, fleet: str, operator: str
) -> tuple[tuple[int, bytes], ...]:
    """Verify the chain of model keys, and return the number and public key of each.

    Args:
        keys: The chain.
        certified: The public key of the operator's certificate.
        fleet: The fleet that the statements must name.
        operator: The operator that they must name.
    """
    chain: list[tuple[int, bytes]] = []
    for key in keys:
        raw = bytes(key.statement)
        if chain:
            number, previous = chain[-1]
            _verify(previous, key.signature, signed_key(raw), f"of key {number}")
        else:
            try:
                certified.verify(key.signature, signed_key(raw), SIGNATURE)
            except InvalidSignature:
                raise ManifestSignatureError(
                    "wrong signature",
                    "the model key was not signed with the operator's certificate",
                ) from None
        try:
            statement = _read_statement(raw)
        except (ValueError, RecursionError) as error:
            raise ManifestSignatureError("unreadable", one_line(error)) from None
        if (statement.fleet, statement.operator) != (fleet, operator):
            raise ManifestSignatureError("wrong signature", "a key belongs to another operator")
        if chain and statement.number <= chain[-1][0]:
            raise ManifestSignatureError("wrong signature", "keys are out of order")
        chain.append((statement.number, statement.key))
    return tuple(chain)


def _verify(key: bytes, signature: bytes, signed: bytes, what: str) -> None:
    """Verify an Ed25519 signature. `what` names it in the error."""
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, signed)
    except (InvalidSignature, ValueError):
        raise ManifestSignatureError("wrong signature", what) from None
