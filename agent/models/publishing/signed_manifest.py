"""Reads a published manifest and checks its signature."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq.agent.models.package.manifest import Manifest, read_manifest
from flockmq.agent.signed.documents import read_document
from flockmq.agent.signed.signer import trust_of

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["SignedManifest", "read_signed_manifest"]


class SignedManifest(NamedTuple):
    """A manifest and its signer."""

    manifest: Manifest
    signer: str
    """In words, for messages."""


def read_signed_manifest(payload: bytes, topic: str, identity: Path | None) -> SignedManifest:
    """Decode a published manifest, and check its signature.

    Args:
        payload: The value of the topic.
        topic: The topic.
        identity: Identity folder of a member of the fleet; None: the signature is not checked.

    Raises:
        SignatureInvalid: The signature is invalid or not from this fleet, or the payload cannot be decoded.
        ManifestInvalid: The manifest is invalid.
    """
    document = read_document(trust_of(identity, {}), topic, payload)
    return SignedManifest(read_manifest(document.data), document.signer)
