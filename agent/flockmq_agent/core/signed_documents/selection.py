"""Decides which of the documents that operators sign count on a device: versions of models, and settings.

The rules are the same for all of them. An operator of the fleet has signed it, and is not revoked. Its counter is not
below the highest one seen; of two with the same counter, the greater digest wins on every device. And its operator has
not replaced the key since, whatever was signed with the new one. What a revoked operator has signed sets no limits. So
another operator can always replace it.

Without identities nobody can sign, and everything counts as signed by nobody.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.core.signed_documents.history import Floor, KeySeen, PastVersion
from flockmq_broker.security.signing.model_envelope import (
    SignatureInvalid,
    manifest_in,
    one_line,
    read_envelope,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.signed_documents.history import ManifestHistory
    from flockmq_broker.security.signing.model_signature import ManifestSignature
    from flockmq_broker.security.signing.model_trust import ModelTrust

__all__ = ["Document", "DocumentRefused", "Outdone", "SignedDocuments", "read_document"]

VALUE_CHARACTERS: Final = 100
"""Of a setting's value, in its history."""


class DocumentRefused(Exception):
    """A document does not count.

    Args:
        reason: One of a few short texts.
        detail: Explains it to a person.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail


class Outdone(DocumentRefused):
    """Another document counts, which is newer or has the same counter and a greater digest.

    Args:
        winner: Digest of the other one, if both have the same counter; else empty.
    """

    def __init__(self, reason: str, detail: str, winner: str = "") -> None:
        super().__init__(reason, detail)
        self.winner = winner


class Document(NamedTuple):
    """A document whose signature is valid."""

    payload: bytes
    """As published."""
    data: bytes
    """What was signed."""
    version: PastVersion
    """Its counter, digest and operator, and what it replaces."""
    signature: ManifestSignature | None
    """None: it was not verified, as there are no identities."""
    device: str
    """The only device that it is for; empty: all."""

    @property
    def signer(self) -> str:
        """Who has signed it, in words."""
        if self.signature is not None:
            return f"operator {self.signature.operator}"
        return "an operator (not checked)" if read_envelope(self.payload).signature else "nobody"


class _Head(msgspec.Struct):
    """What all documents have in common."""

    counter: int
    made_ms: int
    version: str = ""
    value: msgspec.Raw = msgspec.Raw(b"")
    replaces: str = ""
    device: str = ""


_read_head: Final = msgspec.json.Decoder(_Head).decode


def read_document(trust: ModelTrust | None, topic: str, payload: bytes) -> Document:
    """Decode a published document, and verify it unless `trust` is None.

    Raises:
        SignatureInvalid: It cannot be decoded, nobody has signed it for this topic, or its operator is revoked.
    """
    signature = None if trust is None else trust.verify(topic, payload)
    data = manifest_in(read_envelope(payload))
    try:
        head = _read_head(data)
    except (ValueError, RecursionError) as error:
        raise SignatureInvalid("unreadable", one_line(error)) from None
    value = bytes(head.value).decode()
    if len(value) > VALUE_CHARACTERS:
        value = f"{value[:VALUE_CHARACTERS]}…"
    operator, digest = "" if signature is None else signature.operator, sha256(data).hexdigest()
    version = PastVersion(
        head.version or value, head.counter, operator, head.made_ms, digest, head.replaces
    )
    return Document(payload, data, version, signature, head.device)


class SignedDocuments:
    """The rules for the documents of one kind on one device.

    Args:
        history: Remembers them.
        trust: Verifies signatures; None if there are no identities.
    """

    def __init__(self, history: ManifestHistory, trust: ModelTrust | None) -> None:
        self._history = history
        self._trust = trust
        if trust is not None:
            for operator, seen in history.keys.items():
                trust.recall_key(operator, seen.number, seen.key, seen.serial)

    def was_accepted(
        self, name: str, document: Document, gives_way: Callable[[str], bool] = lambda _: False
    ) -> bool:
        """Return whether exactly this document was accepted before; otherwise it is new.

        Args:
            name: What it is about.
            document: The document.
            gives_way: Tells by its digest whether one that was accepted lets others with its counter win.

        Raises:
            Outdone: Another one counts.
            DocumentRefused: Its key was replaced.
        """
        version, floor = document.version, self._history.floor(name)
        if floor is not None and version.counter < floor.counter:
            detail = f"{version.counter} is below {floor.counter}, which was seen before"
            raise Outdone("lower counter", detail)
        is_rival = floor is not None and version.counter == floor.counter
        if floor is not None and is_rival and version.sha256 == floor.sha256:
            return True
        if (
            floor is not None
            and is_rival
            and version.sha256 < floor.sha256
            and not gives_way(floor.sha256)
        ):
            raise Outdone("counter used twice", f"another one has {floor.counter}", floor.sha256)
        signature, trust = document.signature, self._trust
        if signature is not None and trust is not None and trust.is_superseded(signature):
            raise DocumentRefused(
                "superseded key",
                f"{version.operator} has signed with a newer key; if that is lost, run `flockmq fleet revoke "
                f"{version.operator}`, and create a new identity",
            )
        return False

    def store(self, name: str, document: Document, *, counts_at_once: bool = False) -> None:
        """Remember an accepted document: older ones are refused from now on. Blocks while the disk writes.

        Raises:
            SecretUnusable: It cannot be stored. With `counts_at_once`, it counts until a restart.
        """
        version, signature = document.version, document.signature
        floor = Floor(version.counter, version.sha256, 0 if signature is None else signature.serial)
        newest = {} if self._trust is None else self._trust.newest_keys()
        keys = {operator: KeySeen(*each) for operator, each in newest.items()}
        self._history.store_accepted(
            name, floor, keys, document.payload, version, counts_at_once=counts_at_once
        )
