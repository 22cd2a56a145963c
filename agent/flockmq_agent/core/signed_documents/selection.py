"""Validation rules for operator-signed documents: model manifests and settings.

A device accepts a document of either kind if all of these hold:

- An operator of the fleet signed it, and that operator is not revoked.
- Its counter is not below the highest counter seen. If two documents have the same counter, the greater digest wins on
  every device.
- The operator has not replaced the signing key since, whatever kind of document the new key has signed.

Counters and keys of a revoked operator impose no limits, so another operator can always replace their documents.

In a fleet without identities nobody can sign, and all documents are treated as signed by nobody.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.core.signed_documents.history import HighestCounter, OperatorKey, PastVersion
from flockmq_broker.api.security import (
    ManifestSignatureError,
    manifest_in,
    one_line,
    read_envelope,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.signed_documents.history import ManifestHistory
    from flockmq_broker.api.security import ManifestSignature, ModelTrust

VALUE_CHARACTERS: Final = 100
"""Maximum length of a setting's value in its history."""
_UNSIGNED: Final = "nobody"
_UNVERIFIED: Final = "an operator (not checked)"
"""The value of `Document.signer` for a signed document if there is no identity with which to verify it."""


class DocumentRefusedError(Exception):
    """A signed document is not accepted.

    Args:
        reason: The category, one of a few short texts.
        detail: A human-readable explanation.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail


class SupersededError(DocumentRefusedError):
    """Another document wins: it has a higher counter, or the same counter and a greater digest.

    Args:
        winner: Digest of the winning document if both have the same counter; otherwise empty.
    """

    def __init__(self, reason: str, detail: str, winner: str = "") -> None:
        super().__init__(reason, detail)
        self.winner = winner


class Document(NamedTuple):
    """A document whose signature is valid."""

    payload: bytes
    """The payload as published, including the signature envelope."""
    data: bytes
    """The signed bytes."""
    version: PastVersion
    """The document's counter, digest and operator, and the digest of the document that it replaces."""
    signature: ManifestSignature | None
    """None if the document was not verified, because there are no identities."""
    device: str
    """The single device that the document applies to; empty for all devices."""

    @property
    def signer(self) -> str:
        """The signer, as `flockmq model list --json` names it."""
        if self.signature is not None:
            return f"operator {self.signature.operator}"
        return _UNVERIFIED if read_envelope(self.payload).signature else _UNSIGNED

    @property
    def publisher(self) -> str:
        """The publisher's name for the start of a message: "operator NAME", or "someone else" if it is unverified."""
        return "someone else" if self.signature is None else self.signer


def signature_text(signer: str) -> str:
    """Describe the signature of a document for people, given its `signer`."""
    if signer == _UNSIGNED:
        return "unsigned"
    if signer == _UNVERIFIED:
        return "signed (--identity shows by whom)"
    return f"signed by {signer}"


class _Content(msgspec.Struct, frozen=True):
    sha256: str = ""


class _Variant(msgspec.Struct):
    content: _Content = _Content()


class _Head(msgspec.Struct):
    """The fields of any kind of document that its history needs."""

    counter: int
    made_ms: int
    version: str = ""
    value: msgspec.Raw = msgspec.Raw(b"")
    replaces: str = ""
    device: str = ""
    variants: tuple[_Variant, ...] = ()


_read_head: Final = msgspec.json.Decoder(_Head).decode


def read_document(trust: ModelTrust | None, topic: str, payload: bytes) -> Document:
    """Decode a published document, and verify it unless `trust` is None.

    Raises:
        ManifestSignatureError: The document cannot be decoded, is not signed for this topic, or its operator is
            revoked.
    """
    signature = None if trust is None else trust.verify(topic, payload)
    data = manifest_in(read_envelope(payload))
    try:
        head = _read_head(data)
    except (ValueError, RecursionError) as error:
        raise ManifestSignatureError("unreadable", one_line(error)) from None
    value = bytes(head.value).decode()
    if len(value) > VALUE_CHARACTERS:
        value = f"{value[:VALUE_CHARACTERS]}…"
    operator, digest = "" if signature is None else signature.operator, sha256(data).hexdigest()
    file = next(filter(None, (variant.content.sha256[:64] for variant in head.variants)), "")
    version = PastVersion(
        head.version or value,
        head.counter,
        operator,
        head.made_ms,
        digest,
        head.replaces,
        file=file or msgspec.UNSET,
    )
    return Document(payload, data, version, signature, head.device)


class DocumentValidator:
    """Applies the validation rules to one device's documents of one kind.

    Args:
        history: The persistent history of these documents.
        trust: Verifies signatures; None if there are no identities.
    """

    def __init__(self, history: ManifestHistory, trust: ModelTrust | None) -> None:
        self._history = history
        self._trust = trust
        if trust is not None:
            for operator, seen in history.keys.items():
                trust.restore_key(operator, seen.number, seen.key, seen.serial)

    def was_accepted(
        self, name: str, document: Document, gives_way: Callable[[str], bool] = lambda _: False
    ) -> bool:
        """Validate a document. Return True if this exact document was accepted before, False if it is new.

        Args:
            name: The key of the model or setting in the history.
            document: The document.
            gives_way: Given the digest of an accepted document, returns whether it yields to others with the same
                counter.

        Raises:
            SupersededError: Another document wins.
            DocumentRefusedError: The signing key has been replaced.
        """
        version, highest = document.version, self._history.highest_counter(name)
        if highest is not None and version.counter < highest.counter:
            detail = f"{version.counter} is below {highest.counter}, which was seen before"
            raise SupersededError("lower counter", detail)
        is_tie = highest is not None and version.counter == highest.counter
        if highest is not None and is_tie and version.sha256 == highest.sha256:
            return True
        if (
            highest is not None
            and is_tie
            and version.sha256 < highest.sha256
            and not gives_way(highest.sha256)
        ):
            raise SupersededError(
                "counter used twice",
                f"another version also has counter {highest.counter}",
                highest.sha256,
            )
        signature, trust = document.signature, self._trust
        if signature is not None and trust is not None and trust.is_superseded(signature):
            raise DocumentRefusedError(
                "superseded key",
                f"{version.operator} has signed with a newer key, so only a copy under that key counts; if a thief "
                f"has that key, run `flockmq fleet revoke {version.operator}`, and create a new identity",
            )
        return False

    def store(self, name: str, document: Document, *, counts_at_once: bool = False) -> None:
        """Record an accepted document, so that older ones are refused from now on. Blocks on the disk write.

        Raises:
            SecretUnusable: The history cannot be written. With `counts_at_once`, the document still takes effect until
                a restart.
        """
        version, signature = document.version, document.signature
        highest = HighestCounter(
            version.counter, version.sha256, 0 if signature is None else signature.serial
        )
        newest = {} if self._trust is None else self._trust.newest_keys()
        keys = {operator: OperatorKey(*fields) for operator, fields in newest.items()}
        self._history.store_accepted(
            name, highest, keys, document.payload, version, counts_at_once=counts_at_once
        )
