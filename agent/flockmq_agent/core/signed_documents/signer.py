"""Signs an operator's documents (model manifests and settings), chooses counters and detects conflicts.

A new document gets a counter above all those that the device knows, and above those that its operator has used at any
device. It names the document that it replaces. An operator who loses against a concurrent publish gets an error.
`selection.py` has the rules by which devices accept documents.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.local_topics import OPERATOR_KEYS_TOPIC, SETTINGS_TOPIC, VERSIONS_TOPIC
from flockmq_agent.core.signed_documents.history import OperatorKey, PastVersion
from flockmq_agent.core.signed_documents.kinds import MODEL, SETTING, format_key, key_of, kind_of
from flockmq_agent.core.signed_documents.own_documents import last_published
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import (
    AUTHORITY_FILE,
    DAY_MS,
    InvalidCertificateError,
    ManifestSignatureError,
    ModelKey,
    ModelTrust,
    RevokedSerials,
    Trust,
    needs_signature,
    pem_in,
    read_authority,
    read_revocation_list,
    split_lists,
    system_moment,
    write_envelope,
)
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from flockmq_agent.core.signed_documents.selection import Document

SIGNED_TOPICS: Final = (
    "flock/v1/+/setting/+",
    "flock/v1/+/device-setting/+/+",
    "flock/v1/+/model/+",
)
"""All topics with documents signed by an operator's key. A device that has seen a newer key on any of them refuses the
older key on all of them."""
SIGNER_TOPICS: Final = (*SIGNED_TOPICS, SETTINGS_TOPIC, VERSIONS_TOPIC, OPERATOR_KEYS_TOPIC)
"""The topics that a `Signer` needs from a device."""


class _Report(msgspec.Struct):
    history: list[PastVersion]
    unconfirmed: PastVersion | None = None


def trust_of(identity: Path | None, retained: Mapping[str, bytes]) -> ModelTrust | None:
    """Return a signature verifier for an identity folder, with the revocations found in `retained`.

    Raises:
        IdentityUnusable: The path is not an identity folder.
    """
    if identity is None:
        return None
    fleet = Trust(identity, system_moment).identity.fleet
    authority, serials = read_authority(identity / AUTHORITY_FILE), set[int]()
    for payload in {value for at, value in retained.items() if classify(at).name == "revocation"}:
        with suppress(InvalidCertificateError):
            for pem in split_lists(pem_in(payload)):
                serials |= read_revocation_list(pem, authority)[1]
    revoked = RevokedSerials(serials)
    return ModelTrust(fleet, authority, lambda: revoked)


class Signer:
    """Signs and checks documents for an operator who is about to publish.

    Args:
        identity: The operator's identity folder; None to neither sign nor verify.
        retained: The values of a device on SIGNER_TOPICS, or of the backbone on SIGNED_TOPICS.
        at_backbone: Whether the values are those of the backbone.

    Raises:
        IdentityUnusable: The path is not an identity folder.
    """

    def __init__(
        self, identity: Path | None, retained: Mapping[str, bytes], *, at_backbone: bool = False
    ) -> None:
        self.identity = identity
        self._at_backbone = at_backbone
        self._retained = retained
        self._trust = trust_of(identity, retained)
        self._own: dict[str, Document | None] = {}
        self.key: ModelKey | None = None
        """The operator's key, once it has signed something."""

    def read(self, topic: str, payload: bytes) -> Document | None:
        """Verify and decode a document. Return None if it is not signed for this topic, or its signer is revoked."""
        with suppress(ManifestSignatureError):
            return read_document(self._trust, topic, payload)
        return None

    def current(self, topic: str) -> Document | None:
        """Return the document that is published now, if there is one."""
        return self.read(topic, self._retained.get(topic, b""))

    def documents(self) -> dict[str, Document]:
        """Return all documents that are published now, by topic."""
        current = {topic: self.current(topic) for topic in self._retained if needs_signature(topic)}
        return {topic: document for topic, document in current.items() if document is not None}

    def is_accepted(self, topic: str, document: Document) -> bool:
        """Return whether a document is the last one that the device has accepted on its topic.

        The backbone accepts all, since only an operator's certificate can write there, and a signing key cannot.
        """
        history = self._report(topic).history
        return self._at_backbone or (
            bool(history) and history[-1].sha256 == document.version.sha256
        )

    def newest_key_at_device(self, operator: str) -> tuple[int, bytes] | None:
        """Return the number and the public key of the newest key that the device has seen from an operator."""
        with suppress(ValueError, RecursionError):  # msgspec's errors are ValueErrors
            report = self._retained.get(OPERATOR_KEYS_TOPIC, b"{}")
            newest = msgspec.json.decode(report, type=dict[str, OperatorKey]).get(operator)
            # The report is not signed, so it must not use up the operator's key numbers.
            if newest is not None and _is_plausible(newest.number):
                return newest.number, newest.key
        return None

    def replaces(self, topic: str) -> str:
        """Return the digest of the current document on a topic; empty if there is none."""
        current = self.current(topic)
        return "" if current is None else current.version.sha256

    def counter(self, topic: str, payload: bytes) -> int:
        """Return the counter of a document; 0 if `read` rejects the document."""
        document = self.read(topic, payload)
        return 0 if document is None else document.version.counter

    def last_own(self, topic: str) -> Document | None:
        """Return the operator's own last document.

        It is read only once, so that a new document does not replace one that another command has published meanwhile.
        """
        if self.identity is not None and topic not in self._own:
            self._own[topic] = last_published(self.identity, topic)
        return self._own.get(topic)

    def missed(self, topic: str) -> Document | None:
        """Return the operator's own last document if its counter exceeds all those that the device knows."""
        own = self.last_own(topic)
        if own is None or not _is_plausible(own.version.counter):
            return None
        return own if own.version.counter > self.highest_counter(topic) else None

    def next_counter(self, topic: str) -> int:
        """Return the lowest counter that beats both the device's documents and the operator's own."""
        missed = self.missed(topic)
        return (self.highest_counter(topic) if missed is None else missed.version.counter) + 1

    def highest_counter(self, topic: str) -> int:
        """Return the counter that the next document must exceed for the device to accept it.

        A revoked operator's document has been removed from its topic, after replacing the earlier documents of other
        operators. So the counters in the device's history count too. Legitimate counters stay below the microseconds
        since 1970. Far higher ones are ignored, because a stolen key may have used a counter that cannot be exceeded.
        """
        past = self._report(topic)
        plausible = [version.counter for version in past.history if _is_plausible(version.counter)]
        if past.unconfirmed is not None:
            # A new device has no history, so it must exceed whatever that work may have replaced.
            plausible.append(min(past.unconfirmed.counter, wall_ms() * 1_000))
        return max([self.counter(topic, self._retained.get(topic, b"")), *plausible])

    def check_after(self, topic: str, after: int | None, counter_within: int = 0) -> None:
        """Check the precondition of `--after` (compare-and-set): nobody else has published in the meantime.

        Args:
            topic: The topic to publish on.
            after: The counter that the operator expects to be current; None accepts any.
            counter_within: The counter that the site's summary reports, when publishing at the backbone.

        Raises:
            AgentError: The current counter differs from `after`.
        """
        kind, current = kind_of(topic), self.current(topic)
        counter = max(0 if current is None else current.version.counter, counter_within)
        if after in {None, counter}:
            return
        reason = "there is none"
        if current is not None and current.version.counter == counter:
            reason = _format_message(kind.is_current, topic, current)
        elif counter:
            reason = f"a {kind.noun} published within the site has counter {counter}"
        raise kind.error(
            f"--after {after}: that is not the current counter of {format_key(key_of(topic))}, since {reason}; "
            f"`flockmq {kind.name} history` shows who published it"
        )

    def sign(self, topic: str, data: bytes, now_ms: int) -> bytes:
        """Sign `data` and return the payload to publish. Rotate the operator's key if devices would refuse it.

        Raises:
            IdentityUnusable: The identity is not an operator's, or its certificate has expired.
            SecretUnusable: Other users may read a key, or a key cannot be written.
        """
        return self.sign_as(classify(topic).name, data, now_ms)

    def sign_as(self, kind: str, data: bytes, now_ms: int) -> bytes:
        """Sign like `sign`, for the class of a topic or for a kind of request."""
        if self.identity is None:
            return write_envelope(data)
        if self.key is None:
            self.key = ModelKey(self.identity, now_ms)
            for topic, document in self.documents().items():
                self.key.supersede(topic, document.payload)
            # Another operator may have replaced all that the newest key has signed.
            if newest := self.newest_key_at_device(self.key.operator):
                self.key.supersede_key(*newest)
        return self.key.sign(data, kind)

    def check_conflicts(self, topic: str, payload: bytes, others: Iterable[bytes]) -> None:
        """Check that a published document has not lost against a concurrent one.

        A document that another operator has replaced knowingly is not a conflict.

        Args:
            topic: The topic of the document.
            payload: The published document.
            others: The other payloads seen on the topic.

        Raises:
            AgentError: Another operator has published concurrently, and that document wins.
        """
        own = read_document(None, topic, payload).version
        conflicts = [
            conflict for conflict in (self.read(topic, other) for other in others) if conflict
        ]
        winner = max(conflicts, key=lambda conflict: conflict.version.order, default=None)
        was_known = any(conflict.version.replaces == own.sha256 for conflict in conflicts)
        if winner is not None and winner.version.order > own.order and not was_known:
            kind = kind_of(topic)
            raise kind.error(_format_message(kind.has_won, topic, winner))

    def _report(self, topic: str) -> _Report:
        """Return what the device reports about the documents on a topic."""
        past = self._reports[kind_of(topic).name].get(key_of(topic), [])
        return past if isinstance(past, _Report) else _Report(past)

    @cached_property
    def _reports(self) -> dict[str, dict[str, list[PastVersion] | _Report]]:
        """The device's reports, by the name of their kind and then by key."""
        return {
            kind.name: _read_report(self._retained.get(kind.report_topic, b"{}"))
            for kind in (MODEL, SETTING)
        }


def _read_report(report: bytes) -> dict[str, list[PastVersion] | _Report]:
    with suppress(ValueError, RecursionError):  # msgspec's errors are ValueErrors
        return msgspec.json.decode(report, type=dict[str, list[PastVersion] | _Report])
    return {}


def _is_plausible(number: int) -> bool:
    return number < (wall_ms() + DAY_MS) * 1_000


def _format_message(text: str, topic: str, document: Document) -> str:
    """Fill in a message template of a `DocumentKind`."""
    return text.format(
        about=format_key(key_of(topic)),
        version=document.version.version,
        counter=document.version.counter,
        site=parse(topic)["site"],
        by=document.publisher,
    )
