"""The payload on `model/{name}`: a manifest, its signature, and the keys that link it to the fleet's authority.

    {"manifest": {...}, "signature": ..., "keys": [{"statement": {...}, "signature": ...}, ...], "certificate": ...}

The manifest is embedded byte for byte as it was signed; signatures, keys and certificates are base64. This module
encodes and decodes, and compares keys. `model_signature.py` verifies signatures, and needs 12 MB of memory to import.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_broker.topics.contract import COUNTER_MAX
from flockmq_broker.topics.topic_names import Id  # noqa: TC001 - msgspec reads the annotations

ENVELOPE_BYTES_MAX: Final = 248 * 1024
"""Maximum size of an envelope. With topic and header it still fits into a message of the mesh."""
KEYS_MAX: Final = 8
"""Keys in a chain; after that the operator's certificate signs the next key, which starts a new chain. Enough for a
change each quarter for two years."""

_Signature: TypeAlias = Annotated[bytes, Meta(max_length=128)]


class ManifestSignatureError(ValueError):
    """Raised for a manifest without a valid signature of an operator.

    Args:
        reason: One of a few short texts, by which failures are counted.
        detail: Explains it to a person.
    """

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason
        self.detail = detail


class KeyStatement(msgspec.Struct, frozen=True):
    """States that a key belongs to an operator."""

    fleet: Id
    operator: Id
    number: Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
    """Increases with each key of this operator: the key's creation time, in milliseconds since 1970."""
    key: Annotated[bytes, Meta(min_length=32, max_length=32)]
    """The Ed25519 public key."""


class SignedKey(msgspec.Struct, frozen=True):
    """A key with its signed statement."""

    statement: msgspec.Raw
    signature: _Signature
    """The signature of the statement, by the previous key of the chain. The first statement is signed by the key of the
    operator's certificate (ECDSA, P-256, SHA-256)."""


class ModelEnvelope(msgspec.Struct, frozen=True, omit_defaults=True):
    """The payload. Without signature, keys and certificate, only devices that allow unsigned manifests accept it."""

    manifest: msgspec.Raw
    signature: _Signature = b""
    """The signature of the manifest, by the last key of the chain."""
    keys: Annotated[tuple[SignedKey, ...], Meta(max_length=KEYS_MAX)] = ()
    certificate: Annotated[bytes, Meta(max_length=4_096)] = b""
    """The operator's certificate, as DER."""


_read: Final = msgspec.json.Decoder(ModelEnvelope).decode


def write_envelope(
    manifest: bytes,
    signature: bytes = b"",
    keys: tuple[SignedKey, ...] = (),
    certificate: bytes = b"",
) -> bytes:
    """Encode a payload. `manifest` is embedded unchanged."""
    return msgspec.json.encode(ModelEnvelope(msgspec.Raw(manifest), signature, keys, certificate))


def read_envelope(payload: bytes) -> ModelEnvelope:
    """Decode a payload, without verifying it.

    Raises:
        ManifestSignatureError: It is too large, or cannot be decoded.
    """
    if len(payload) > ENVELOPE_BYTES_MAX:
        raise ManifestSignatureError(
            "too large", f"it has {len(payload)} bytes, and the limit is {ENVELOPE_BYTES_MAX}"
        )
    try:
        payload.decode()  # msgspec does not check the text of fields that it skips
        return _read(payload)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise ManifestSignatureError("unreadable", one_line(error)) from None


def manifest_in(envelope: ModelEnvelope) -> bytes:
    """Return the manifest's bytes, as they were signed."""
    return bytes(envelope.manifest)


def is_superseded(keys: tuple[tuple[int, bytes], ...], number: int, key: bytes) -> bool:
    """Return whether a chain of model keys is superseded by the newest known key of the same operator.

    A chain is not superseded if it contains the known key, or if the operator's certificate signed its first key later.
    So somebody who has only a replaced key cannot sign a successor.

    Args:
        keys: Number and public key of each key in the chain.
        number: The number of the known key.
        key: The known key.
    """
    (first, _), (last, _) = keys[0], keys[-1]
    return last < number or (first <= number and key not in dict(keys).values())


def one_line(error: Exception) -> str:
    """Return an error's text on one line, as the detail of a `ManifestSignatureError`."""
    return " ".join(str(error).split())[:150]
